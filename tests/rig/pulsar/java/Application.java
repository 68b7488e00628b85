import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.MessageIdAdv;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;

/** A consumer at the client's defaults. It acknowledges each message in the background. */
final class Application {
    private final Consumer<byte[]> consumer;
    private final List<Long> numbers = new CopyOnWriteArrayList<>();
    private final FutureTask<Void> task = new FutureTask<>(this::consume);
    private volatile boolean isStopping;

    Application(PulsarClient client, Tool.Options options) throws Exception {
        var type = options.has("shared") ? SubscriptionType.Shared : SubscriptionType.Exclusive;
        consumer = client.newConsumer().topic(options.words.get(1)).subscriptionName(options.words.get(2))
                .subscriptionType(type).subscribe();
        new Thread(task).start();
    }

    List<Long> received() {
        return List.copyOf(numbers);
    }

    List<Long> stop() throws Exception {
        isStopping = true;
        task.get(1, TimeUnit.MINUTES);
        consumer.close();
        return received();
    }

    /** It stops only between batches, because most releases would deliver an unfinished one again. */
    private Void consume() throws Exception {
        Set<String> partitionsInBatch = new HashSet<>();
        while (!isStopping || !partitionsInBatch.isEmpty()) {
            var message = consumer.receive(50, TimeUnit.MILLISECONDS);
            if (message == null) {
                continue;
            }
            consumer.acknowledge(message);
            numbers.add(Read.number(message.getData()));
            var id = (MessageIdAdv) message.getMessageId();
            if (id.getBatchIndex() + 1 < id.getBatchSize()) {
                partitionsInBatch.add(message.getTopicName());
            } else {
                partitionsInBatch.remove(message.getTopicName());
            }
        }
        return null;
    }
}
