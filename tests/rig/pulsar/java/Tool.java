import com.fasterxml.jackson.databind.ObjectMapper;
import io.netty.util.HashedWheelTimer;
import io.netty.util.Timer;
import java.io.BufferedReader;
import java.io.Closeable;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Date;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.AuthenticationFactory;
import org.apache.pulsar.client.api.ClientBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.impl.ClientBuilderImpl;
import org.apache.pulsar.client.impl.PulsarClientImpl;

/** The official Java client: {@code DIR COMMAND …}, where DIR has the clusters. Answers are lines of JSON. */
public final class Tool {
    private static final String HELP = """
            produce CLUSTER TOPIC [--count 1] [--from 0] [--size 100] [--KIND …]     see Produce
            read    CLUSTER TOPIC                  all that is there, as its readers see it
            numbers CLUSTER TOPIC                  only what payloads begin with, m-NUMBER-
            last    CLUSTER TOPIC                  the last of those numbers
            consume CLUSTER TOPIC SUBSCRIPTION [--count N] [--leave 3,5] [--nack] [--no-ack] [--compacted]     see Consume
            backlog CLUSTER TOPIC SUBSCRIPTION [--compacted]     the numbers that it delivers; see Consume
            table   CLUSTER TOPIC                  the number that a table view has for each key
            load    CLUSTER TOPIC [--from 0] [--rate 500] [--size 100] [--batch-ms N]     publishes in the background
            finish  CLUSTER TOPIC                  ends that, and answers the next number
            abandon CLUSTER TOPIC                  ends it without the broker, and answers the confirmed numbers
            listen  CLUSTER TOPIC SUBSCRIPTION [--shared]     consumes in the background; see Application
            received | leave CLUSTER TOPIC SUBSCRIPTION       the numbers that it has acknowledged | also ends it
            stored  CLUSTER TOPIC                  the entries in hexadecimal, from the bookies
            admin   CLUSTER …                      see Admin
            proxy   open CLUSTER[-proxy] | ID cut|refuse|mend|cut-at N|spoil N|swallow N|limit BYTES_PER_S|seen     see Proxy
            drain   CLUSTER TOPIC REMOTE           see Bench
            retries CLUSTER TOPIC [--rate 100] [--percent 2] [--replicated]     traffic with negative acknowledgements; see Retries
            interrupt CLUSTER TOPIC | repeats OTHER TOPIC                       end it, and count what the other cluster repeats
            traffic CLUSTER TOPIC [--rate N] [--size 100] [--to CLUSTER] [--replicated]     timed traffic in the background; see Traffic
            sample | stop CLUSTER TOPIC            its latency since the last sample | ends it
            lag     CLUSTER TOPIC [FROM]           see Bench
            connect CLUSTER TOPIC                  a producer that stays connected
            attach  CLUSTER TOPIC SUBSCRIPTION     an exclusive consumer that stays connected
            detach  CLUSTER TOPIC                  closes the latest such producer or consumer
            begin   CLUSTER TOPIC [--from 0] [--count 1]     a transaction with these messages; needs --transactions
                    [--ack SUBSCRIPTION]           it acknowledges so many messages instead
            commit | abort CLUSTER TOPIC           ends that transaction
            token   ROLE [SECONDS]
            serve   (commands follow as lines of standard input, each with its answer; one that fails ends nothing)
            A producer or a consumer logs in as a superuser, unless its cluster is written ROLE@CLUSTER.
            """;
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Timer TIMER = new HashedWheelTimer(Cluster.TICK_MS, TimeUnit.MILLISECONDS);

    final Path dir;
    private final Map<String, PulsarClient> clients = new TreeMap<>();
    private final Map<String, PulsarAdmin> admins = new TreeMap<>();
    private final Map<String, Transaction> transactions = new TreeMap<>();
    private final Map<String, PulsarClient> transactionClients = new TreeMap<>();
    private final Map<String, Load> loads = new TreeMap<>();
    private final Map<String, Application> applications = new TreeMap<>();
    private final Map<String, Traffic> traffic = new TreeMap<>();
    private final Map<String, Retries> retries = new TreeMap<>();
    private final Map<String, Closeable> connected = new TreeMap<>();
    private final Proxies proxies = new Proxies(this);

    private Tool(Path dir) {
        this.dir = dir;
    }

    public static void main(String[] argv) throws Exception {
        Tool tool = new Tool(Path.of(argv[0]));
        int code = 0;
        if (argv.length < 2 || argv[1].equals("help")) {
            System.out.print(HELP);
        } else if (argv[1].equals("serve")) {
            BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
            for (String line = commands.readLine(); line != null; line = commands.readLine()) {
                tool.answer(line.split(" "));
            }
        } else {
            code = tool.answer(Arrays.copyOfRange(argv, 1, argv.length));
        }
        // Threads of the client are no daemons.
        Runtime.getRuntime().halt(code);
    }

    private int answer(String[] argv) throws Exception {
        Object said;
        int code = 0;
        try {
            said = carryOut(argv[0], new Options(argv, 1));
        } catch (Exception failed) {
            said = Map.of("error", failed.toString());
            code = 1;
        }
        System.out.println(JSON.writeValueAsString(said == null ? "ok" : said));
        System.out.flush();
        return code;
    }

    private Object carryOut(String command, Options options) throws Exception {
        List<String> words = options.words;
        String cluster = words.get(0);
        return switch (command) {
            case "produce" -> Produce.run(this, options);
            case "read" -> Read.all(this, cluster, words.get(1));
            case "numbers" -> Read.numbers(this, cluster, words.get(1));
            case "last" -> Read.lastNumber(this, cluster, words.get(1));
            case "stored" -> Read.stored(this, cluster, words.get(1));
            case "admin" -> Admin.run(admin(cluster), words.subList(1, words.size()));
            case "drain" -> Bench.drain(admin(cluster), cluster, words.get(1), words.get(2));
            case "traffic" -> traffic.put(words.get(1), new Traffic(this, options));
            case "retries" -> retries.put(words.get(1), new Retries(this, options));
            case "interrupt" -> retries.get(words.get(1)).interrupt();
            case "repeats" -> retries.remove(words.get(1)).repeats(this, cluster);
            case "sample" -> traffic.get(words.get(1)).sample();
            case "stop" -> traffic.remove(words.get(1)).stop();
            case "lag" -> Bench.lag(client(cluster), words.get(1), words.size() > 2 ? client(words.get(2)) : null);
            case "connect" -> keep(words, client(cluster).newProducer().topic(words.get(1)).create()).getProducerName();
            case "attach" -> keep(words, client(cluster).newConsumer().topic(words.get(1)).subscriptionName(words.get(2))
                    .subscribe()).getConsumerName();
            case "detach" -> {
                connected.remove(cluster + words.get(1)).close();
                yield true;
            }
            case "consume" -> Consume.run(this, options);
            case "backlog" -> Consume.backlog(this, cluster, words.get(1), words.get(2), options.has("compacted"));
            case "table" -> Read.table(this, cluster, words.get(1));
            case "load" -> loads.put(cluster + words.get(1), new Load(client(cluster), options));
            case "finish" -> loads.remove(cluster + words.get(1)).finish();
            case "abandon" -> loads.remove(cluster + words.get(1)).abandon();
            case "listen" -> applications.put(words.toString(), new Application(client(cluster), options));
            case "received" -> applications.get(words.toString()).received();
            case "leave" -> applications.remove(words.toString()).stop();
            case "begin" -> begin(cluster, words.get(1), options);
            case "commit" -> transactions.remove(words.get(1)).commit().get();
            case "abort" -> transactions.remove(words.get(1)).abort().get();
            case "proxy" -> proxies.run(words);
            case "token" -> Cluster.token(dir.resolve("secret"), cluster, words.size() < 2 ? Optional.empty()
                    : Optional.of(new Date(System.currentTimeMillis() + 1000 * Long.parseLong(words.get(1)))));
            default -> throw new IllegalArgumentException(command);
        };
    }

    private <T extends Closeable> T keep(List<String> words, T client) {
        connected.put(words.get(0) + words.get(1), client);
        return client;
    }

    private String begin(String cluster, String topic, Options options) throws Exception {
        PulsarClient client = transactionClients.get(cluster);
        if (client == null) {
            client = build(PulsarClient.builder().serviceUrl("pulsar://127.0.0.1:" + port(cluster, "broker"))
                    .authentication(AuthenticationFactory.token(() -> own())).enableTransaction(true));
            transactionClients.put(cluster, client);
        }
        Transaction transaction = client.newTransaction().withTransactionTimeout(1, TimeUnit.HOURS).build().get();
        transactions.put(topic, transaction);
        if (options.has("ack")) {
            try (var consumer = client.newConsumer().topic(topic).subscriptionName(options.get("ack")).subscribe()) {
                for (long i = 0; i < options.number("count", 1); i++) {
                    consumer.acknowledgeAsync(consumer.receive().getMessageId(), transaction).get();
                }
                return null;
            }
        }
        try (var producer = client.newProducer().topic(topic).sendTimeout(0, TimeUnit.SECONDS).create()) {
            String last = null;
            for (long i = 0; i < options.number("count", 1); i++) {
                byte[] payload = Produce.payload(options, options.number("from", 0) + i);
                last = producer.newMessage(transaction).value(payload).send().toString();
            }
            return last;
        }
    }

    int port(String cluster, String what) throws Exception {
        return Integer.parseInt(Cluster.read(dir.resolve(cluster).resolve("ports")).get(what));
    }

    PulsarClient client(String cluster) throws Exception {
        PulsarClient known = clients.get(cluster);
        if (known == null) {
            int at = cluster.indexOf('@');
            String name = cluster.substring(at + 1);
            String role = at < 0 ? Cluster.ADMIN : cluster.substring(0, at);
            String url = name.contains("://") ? name : "pulsar://127.0.0.1:" + port(name, "broker");
            String token = Cluster.token(dir.resolve("secret"), role, Optional.empty());
            known = build(PulsarClient.builder().serviceUrl(url).authentication(AuthenticationFactory.token(token)));
            clients.put(cluster, known);
        }
        return known;
    }

    /** All clients share one timer. */
    private static PulsarClient build(ClientBuilder builder) throws Exception {
        return PulsarClientImpl.builder().conf(((ClientBuilderImpl) builder).getClientConfigurationData()).timer(TIMER).build();
    }

    PulsarAdmin admin(String cluster) throws Exception {
        PulsarAdmin known = admins.get(cluster);
        if (known == null) {
            var builder = PulsarAdmin.builder().serviceHttpUrl("http://127.0.0.1:" + port(cluster, "http"));
            known = builder.authentication(AuthenticationFactory.token(() -> own())).build();
            admins.put(cluster, known);
        }
        return known;
    }

    /** Who may do everything; brokers that ask for no token pass over it. */
    private String own() {
        try {
            return Cluster.token(dir.resolve("secret"), Cluster.ADMIN, Optional.empty());
        } catch (java.io.IOException e) {
            throw new java.io.UncheckedIOException(e);
        }
    }

    static String hex(byte[] bytes) {
        return HexFormat.of().formatHex(bytes);
    }

    /** {@code --name value} pairs (a name before another name or at the end is a switch) and the words between. */
    static final class Options {
        final List<String> words = new java.util.ArrayList<>();
        private final Map<String, String> named = new LinkedHashMap<>();

        Options(String[] argv, int from) {
            for (int i = from; i < argv.length; i++) {
                if (!argv[i].startsWith("--")) {
                    words.add(argv[i]);
                    continue;
                }
                boolean last = i + 1 == argv.length || argv[i + 1].startsWith("--");
                named.put(argv[i].substring(2), last ? "" : argv[++i]);
            }
        }

        boolean has(String name) {
            return named.containsKey(name);
        }

        String get(String name) {
            return named.get(name);
        }

        long number(String name, long otherwise) {
            return has(name) ? Long.parseLong(get(name)) : otherwise;
        }
    }
}
