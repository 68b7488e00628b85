import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.SubscriptionType;

/**
 * Receives {@code --count} messages of a subscription, or its whole backlog, and answers their numbers. It acknowledges
 * each one, except those in {@code --leave}, or none with {@code --no-ack}. With {@code --nack}, it negatively
 * acknowledges those that it leaves. {@code --compacted} makes it Exclusive, with readCompacted, and then allows
 * {@code --cumulative}. The whole backlog needs unbatched messages.
 */
final class Consume {
    private Consume() {}

    static List<Long> run(Tool tool, Tool.Options options) throws Exception {
        String cluster = options.words.get(0);
        String topic = options.words.get(1);
        String name = options.words.get(2);
        List<String> left = List.of(options.has("leave") ? options.get("leave").split(",") : new String[0]);
        List<Long> numbers = new ArrayList<>();
        // A subscription that does not exist starts at the end, as an application's does by default.
        try (var consumer = tool.client(cluster).newConsumer().topic(topic).subscriptionName(name)
                .subscriptionType(options.has("compacted") ? SubscriptionType.Exclusive : SubscriptionType.Shared)
                .readCompacted(options.has("compacted")).negativeAckRedeliveryDelay(1, TimeUnit.MILLISECONDS)
                .cryptoKeyReader(Produce.keys(tool)).isAckReceiptEnabled(true).acknowledgmentGroupTime(0, TimeUnit.SECONDS).subscribe()) {
            long count = options.has("count") ? options.number("count", 0)
                    : tool.admin(cluster).topics().getStats(topic, true).getSubscriptions().get(name).getMsgBacklog();
            while (numbers.size() < count) {
                var message = consumer.receive(60, TimeUnit.SECONDS);
                if (message == null) {
                    throw new IllegalStateException("received only " + numbers + " of " + count + " messages");
                }
                long number = Read.number(message.getData());
                numbers.add(number);
                if (options.has("cumulative")) {
                    consumer.acknowledgeCumulative(message);
                } else if (!options.has("no-ack") && !left.contains(Long.toString(number))) {
                    consumer.acknowledge(message);
                } else if (options.has("nack")) {
                    consumer.negativeAcknowledge(message);
                }
            }
        }
        return numbers;
    }

    /**
     * The numbers that a subscription delivers. It acknowledges none. To find their end, it publishes one more message,
     * which has no number.
     */
    static List<Long> backlog(Tool tool, String cluster, String topic, String name, boolean isCompacted) throws Exception {
        List<Long> numbers = new ArrayList<>();
        byte[] end = UUID.randomUUID().toString().getBytes(StandardCharsets.US_ASCII);
        try (var consumer = tool.client(cluster).newConsumer().topic(topic).subscriptionName(name)
                .readCompacted(isCompacted).cryptoKeyReader(Produce.keys(tool)).subscribe();
                var producer = tool.client(cluster).newProducer().topic(topic).enableBatching(false).create()) {
            producer.send(end);
            while (true) {
                var message = consumer.receive(60, TimeUnit.SECONDS);
                if (message == null) {
                    throw new IllegalStateException("the backlog does not end after " + numbers);
                }
                if (Arrays.equals(message.getData(), end)) {
                    return numbers.stream().filter(number -> number >= 0).toList();
                }
                numbers.add(Read.number(message.getData()));
            }
        }
    }
}
