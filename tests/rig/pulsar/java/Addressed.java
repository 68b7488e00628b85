import org.apache.bookkeeper.mledger.Entry;
import org.apache.pulsar.broker.service.plugin.EntryFilter;
import org.apache.pulsar.broker.service.plugin.FilterContext;

/** A broker's entry filter. It gives a message with the property {@code for} only to the subscription of that name. */
public final class Addressed implements EntryFilter {
    @Override
    public FilterResult filterEntry(Entry entry, FilterContext context) {
        if (context.getSubscription() == null || context.getMsgMetadata() == null) {
            return FilterResult.ACCEPT;
        }
        for (var property : context.getMsgMetadata().getPropertiesList()) {
            if (property.getKey().equals("for") && !property.getValue().equals(context.getSubscription().getName())) {
                return FilterResult.REJECT;
            }
        }
        return FilterResult.ACCEPT;
    }

    @Override
    public void close() {}
}
