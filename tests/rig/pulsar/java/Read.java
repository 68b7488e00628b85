import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.conf.ClientConfiguration;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Reader;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.schema.GenericRecord;
import org.apache.pulsar.client.impl.MessageImpl;

/** What a topic holds. */
final class Read {
    private static final Pattern NUMBER = Pattern.compile("m-(\\d+)-");

    private Read() {}

    /** Each message with all that its consumers can ask it for, except where and when it was stored here. */
    static List<Object> all(Tool tool, String cluster, String topic) throws Exception {
        List<Object> found = new ArrayList<>();
        var builder = tool.client(cluster).newReader(Schema.AUTO_CONSUME()).topic(topic)
                .startMessageId(MessageId.earliest).cryptoKeyReader(Produce.keys(tool));
        try (Reader<GenericRecord> reader = builder.create()) {
            while (reader.hasMessageAvailable()) {
                Message<GenericRecord> message = reader.readNext(60, TimeUnit.SECONDS);
                if (message == null) {
                    throw new IllegalStateException("there is a message, and it does not come: " + found.size());
                }
                found.add(fields(message));
            }
        }
        return found;
    }

    private static Map<String, Object> fields(Message<GenericRecord> message) {
        Map<String, Object> said = new LinkedHashMap<>();
        said.put("payload", message.getData() == null ? null : Tool.hex(message.getData()));
        said.put("value", value(message));
        said.put("producer", message.getProducerName());
        said.put("sequence", message.getSequenceId());
        said.put("publishTime", message.getPublishTime());
        said.put("eventTime", message.getEventTime());
        said.put("key", message.hasKey() ? message.getKey() : null);
        said.put("orderingKey", message.hasOrderingKey() ? Tool.hex(message.getOrderingKey()) : null);
        said.put("properties", new TreeMap<>(message.getProperties()));
        said.put("replicatedFrom", message.getReplicatedFrom());
        said.put("encrypted", message.getEncryptionCtx().isPresent());
        if (message instanceof MessageImpl<GenericRecord> stored) {
            var metadata = stored.getMessageBuilder();
            said.put("deliverAt", metadata.hasDeliverAtTime() ? metadata.getDeliverAtTime() : null);
            said.put("transaction", metadata.hasTxnidLeastBits());
        }
        return said;
    }

    private static String value(Message<GenericRecord> message) {
        GenericRecord value = message.getValue();
        if (value == null || value.getNativeObject() == null) {
            return null;
        }
        Object decoded = value.getNativeObject();
        return decoded instanceof byte[] bytes ? Tool.hex(bytes) : decoded.toString();
    }

    static long lastNumber(Tool tool, String cluster, String topic) throws Exception {
        String[] last = tool.admin(cluster).topics().getInternalStats(topic).lastConfirmedEntry.split(":");
        var batch = tool.admin(cluster).topics().getMessagesById(topic, Long.parseLong(last[0]), Long.parseLong(last[1]));
        String payload = new String(batch.get(batch.size() - 1).getData(), StandardCharsets.US_ASCII);
        return Long.parseLong(NUMBER.matcher(payload).results().findFirst().orElseThrow().group(1));
    }

    static List<Long> numbers(Tool tool, String cluster, String topic) throws Exception {
        List<Long> found = new ArrayList<>();
        try (Reader<byte[]> reader = tool.client(cluster).newReader().topic(topic).receiverQueueSize(5000)
                .startMessageId(MessageId.earliest).create()) {
            while (reader.hasMessageAvailable()) {
                found.add(number(reader.readNext(60, TimeUnit.SECONDS).getData()));
            }
        }
        return found;
    }

    static Map<String, Long> table(Tool tool, String cluster, String topic) throws Exception {
        Map<String, Long> found = new TreeMap<>();
        try (var view = tool.client(cluster).newTableView(Schema.BYTES).topic(topic).createAsync().get(60, TimeUnit.SECONDS)) {
            view.forEach((key, value) -> found.put(key, number(value)));
        }
        return found;
    }

    /** -1 for a message without a number. */
    static long number(byte[] payload) {
        byte[] bytes = payload == null ? new byte[0] : payload;
        var found = NUMBER.matcher(new String(bytes, 0, Math.min(40, bytes.length), StandardCharsets.ISO_8859_1));
        return found.find() ? Long.parseLong(found.group(1)) : -1;
    }

    /** Through ZooKeeper and the bookie alone, past the broker. */
    static List<String> stored(Tool tool, String cluster, String topic) throws Exception {
        List<String> found = new ArrayList<>();
        ClientConfiguration conf = new ClientConfiguration();
        conf.setMetadataServiceUri("zk+null://127.0.0.1:" + tool.port(cluster, "zookeeper") + "/ledgers");
        var stats = tool.admin(cluster).topics().getInternalStats(topic);
        String[] last = stats.lastConfirmedEntry.split(":");
        try (BookKeeper bookKeeper = new BookKeeper(conf)) {
            for (var ledger : stats.ledgers) {
                long end = ledger.ledgerId == Long.parseLong(last[0]) ? Long.parseLong(last[1]) : ledger.entries - 1;
                if (end < 0) {
                    continue;
                }
                var digest = BookKeeper.DigestType.CRC32C;
                try (var handle = bookKeeper.openLedgerNoRecovery(ledger.ledgerId, digest, new byte[0])) {
                    var entries = handle.readUnconfirmedEntries(0, end);
                    while (entries.hasMoreElements()) {
                        found.add(Tool.hex(entries.nextElement().getEntry()));
                    }
                }
            }
        }
        return found;
    }
}
