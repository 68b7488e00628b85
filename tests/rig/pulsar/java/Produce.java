import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.BatcherBuilder;
import org.apache.pulsar.client.api.CompressionType;
import org.apache.pulsar.client.api.CryptoKeyReader;
import org.apache.pulsar.client.api.EncryptionKeyInfo;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.ProducerBuilder;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.TypedMessageBuilder;

/**
 * Messages of every kind: {@code --batch N --by-key --compression lz4|zlib|zstd|snappy --chunk BYTES --encrypt
 * --key K --ordering-key K --properties k=v,k=v --event-time MS --delay MS --replicate-to a,b|none --null
 * --schema string|avro|json|json2 --name PRODUCER --sequence-from N}. A {@code %} in a key stands for one of three.
 */
final class Produce {
    private Produce() {}

    public static final class Reading {
        public String name;
        public long value;
    }

    public static final class ReadingWithUnit {
        public String name;
        public long value;
        public String unit;
    }

    static int run(Tool tool, Tool.Options options) throws Exception {
        long from = options.number("from", 0);
        long end = from + options.number("count", 1);
        int batch = (int) options.number("batch", 0);
        List<CompletableFuture<?>> sent = new ArrayList<>();
        try (Producer<?> producer = producer(tool, options, batch).create()) {
            for (long i = from; i < end; i++) {
                sent.add(message(producer, options, i).sendAsync());
                if (batch > 0 && (i - from + 1) % batch == 0) {
                    producer.flushAsync();
                }
            }
            producer.flush();
            for (CompletableFuture<?> one : sent) {
                one.get();
            }
        }
        return sent.size();
    }

    private static ProducerBuilder<?> producer(Tool tool, Tool.Options options, int batch) throws Exception {
        Schema<?> schema = switch (options.has("schema") ? options.get("schema") : "") {
            case "string" -> Schema.STRING;
            case "avro" -> Schema.AVRO(Reading.class);
            case "json" -> Schema.JSON(Reading.class);
            case "json2" -> Schema.JSON(ReadingWithUnit.class);
            default -> Schema.BYTES;
        };
        ProducerBuilder<?> builder = tool.client(options.words.get(0)).newProducer(schema)
                .topic(options.words.get(1)).blockIfQueueFull(true).enableBatching(batch > 0);
        if (batch > 0) {
            builder.batchingMaxMessages(batch).batchingMaxBytes(1 << 20).batchingMaxPublishDelay(5, TimeUnit.SECONDS);
        }
        if (options.has("by-key")) {
            builder.batcherBuilder(BatcherBuilder.KEY_BASED);
        }
        if (options.has("compression")) {
            builder.compressionType(CompressionType.valueOf(options.get("compression").toUpperCase()));
        }
        if (options.has("name")) {
            builder.producerName(options.get("name"));
        }
        if (options.has("sequence-from")) {
            builder.initialSequenceId(options.number("sequence-from", 0) - 1);
        }
        if (options.has("chunk")) {
            builder.enableChunking(true).chunkMaxMessageSize((int) options.number("chunk", 0));
        }
        if (options.has("encrypt")) {
            builder.addEncryptionKey("rig").cryptoKeyReader(keys(tool));
        }
        return builder;
    }

    @SuppressWarnings({"unchecked", "rawtypes"})
    private static TypedMessageBuilder<?> message(Producer<?> producer, Tool.Options options, long i) {
        TypedMessageBuilder message = producer.newMessage();
        if (!options.has("null")) {
            message.value(value(options, i));
        }
        if (options.has("key")) {
            message.key(options.get("key").replace("%", Long.toString(i % 3)));
        }
        if (options.has("ordering-key")) {
            message.orderingKey(options.get("ordering-key").getBytes(StandardCharsets.UTF_8));
        }
        if (options.has("properties")) {
            for (String property : options.get("properties").split(",")) {
                int eq = property.indexOf('=');
                message.property(property.substring(0, eq), property.substring(eq + 1));
            }
        }
        if (options.has("event-time")) {
            message.eventTime(options.number("event-time", 0) + i);
        }
        if (options.has("delay")) {
            message.deliverAfter(options.number("delay", 0), TimeUnit.MILLISECONDS);
        }
        if (options.has("replicate-to")) {
            if (options.get("replicate-to").equals("none")) {
                message.disableReplication();
            } else {
                message.replicationClusters(List.of(options.get("replicate-to").split(",")));
            }
        }
        return message;
    }

    private static Object value(Tool.Options options, long i) {
        switch (options.has("schema") ? options.get("schema") : "") {
            case "string" -> {
                return new String(payload(options, i), StandardCharsets.US_ASCII);
            }
            case "avro", "json" -> {
                Reading reading = new Reading();
                reading.name = "m-" + i + "-";
                reading.value = i;
                return reading;
            }
            case "json2" -> {
                ReadingWithUnit reading = new ReadingWithUnit();
                reading.name = "m-" + i + "-";
                reading.value = i;
                reading.unit = "K";
                return reading;
            }
            default -> {
                return payload(options, i);
            }
        }
    }

    /** {@code m-<i>-} and letters that depend on the number. */
    static byte[] payload(Tool.Options options, long i) {
        byte[] head = ("m-" + i + "-").getBytes(StandardCharsets.US_ASCII);
        byte[] bytes = java.util.Arrays.copyOf(head, Math.max((int) options.number("size", 100), head.length));
        for (int at = head.length; at < bytes.length; at++) {
            bytes[at] = (byte) ('a' + (i * 31 + at * 7L + at / 13) % 26);
        }
        return bytes;
    }

    /** An RSA pair that belongs to these clusters alone. */
    static synchronized CryptoKeyReader keys(Tool tool) throws Exception {
        Path open = tool.dir.resolve("public.pem");
        Path secret = tool.dir.resolve("private.pem");
        if (!Files.exists(secret)) {
            KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA");
            generator.initialize(2048);
            KeyPair pair = generator.generateKeyPair();
            Files.writeString(open, pem("PUBLIC KEY", pair.getPublic().getEncoded()));
            Files.writeString(secret, pem("PRIVATE KEY", pair.getPrivate().getEncoded()));
        }
        return new CryptoKeyReader() {
            @Override
            public EncryptionKeyInfo getPublicKey(String name, Map<String, String> metadata) {
                return read(open, metadata);
            }

            @Override
            public EncryptionKeyInfo getPrivateKey(String name, Map<String, String> metadata) {
                return read(secret, metadata);
            }

            private EncryptionKeyInfo read(Path key, Map<String, String> metadata) {
                try {
                    return new EncryptionKeyInfo(Files.readAllBytes(key), metadata);
                } catch (java.io.IOException e) {
                    throw new java.io.UncheckedIOException(e);
                }
            }
        };
    }

    private static String pem(String kind, byte[] bytes) {
        String text = Base64.getMimeEncoder(64, new byte[] {'\n'}).encodeToString(bytes);
        return "-----BEGIN " + kind + "-----\n" + text + "\n-----END " + kind + "-----\n";
    }
}
