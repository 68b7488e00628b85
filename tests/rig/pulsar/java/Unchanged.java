import org.apache.pulsar.common.intercept.ManagedLedgerPayloadProcessor;

/** A broker's payload processor that leaves every entry as it is. */
public final class Unchanged implements ManagedLedgerPayloadProcessor {}
