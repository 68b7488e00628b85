import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.pulsar.client.admin.LongRunningProcessStatus;
import org.apache.pulsar.client.admin.Namespaces;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.common.naming.TopicName;
import org.apache.pulsar.common.policies.data.AuthAction;
import org.apache.pulsar.common.policies.data.BacklogQuota;
import org.apache.pulsar.common.policies.data.ClusterData;
import org.apache.pulsar.common.policies.data.PublishRate;
import org.apache.pulsar.common.policies.data.RetentionPolicies;
import org.apache.pulsar.common.policies.data.SchemaCompatibilityStrategy;
import org.apache.pulsar.common.policies.data.SubscriptionAuthMode;
import org.apache.pulsar.common.policies.data.TenantInfo;

/** What operators do to a cluster. */
final class Admin {
    private Admin() {}

    static Object run(PulsarAdmin admin, List<String> words) throws Exception {
        String at = words.get(1);
        String to = words.size() > 2 ? words.get(2) : null;
        switch (words.get(0)) {
            case "namespace" -> admin.namespaces().createNamespace(at, Set.of(to.split(",")));
            case "deduplicate" -> admin.namespaces().setDeduplicationStatus(at, true);
            case "grant" -> admin.namespaces().grantPermissionOnNamespace(at, to,
                    Set.copyOf(words.stream().skip(3).map(AuthAction::valueOf).toList()));
            // With a subscription that keeps its ledgers.
            case "topic" -> {
                admin.topics().createNonPartitionedTopic(at);
                admin.topics().createSubscription(at, "keep", MessageId.earliest);
            }
            case "partitioned" -> admin.topics().createPartitionedTopic(at, Integer.parseInt(to));
            case "enforce-schemas" -> admin.namespaces().setSchemaValidationEnforced(at, true);
            // Another name for a cluster, with this address of its broker and that of its admin API.
            case "cluster" -> {
                admin.clusters().createCluster(at,
                        ClusterData.builder().brokerServiceUrl(to).serviceUrl(words.get(3)).build());
                admin.tenants().updateTenant("public",
                        TenantInfo.builder().allowedClusters(Set.copyOf(admin.clusters().getClusters())).build());
            }
            case "reroute" -> admin.clusters().updateCluster(at,
                    ClusterData.builder().brokerServiceUrl(to).serviceUrl(words.get(3)).build());
            case "max-producers" -> admin.namespaces().setMaxProducersPerTopic(at, Integer.parseInt(to));
            case "max-consumers" -> admin.namespaces().setMaxConsumersPerTopic(at, Integer.parseInt(to));
            case "publish-rate" -> admin.namespaces().setPublishRate(at, new PublishRate(Integer.parseInt(to), -1));
            case "role-prefix" -> admin.namespaces().setSubscriptionAuthMode(at, SubscriptionAuthMode.Prefix);
            case "subscription-type" ->
                    admin.namespaces().setSubscriptionTypesEnabled(at, Set.of(SubscriptionType.valueOf(to)));
            case "trim" -> admin.topics().trimTopic(at);
            case "unload" -> unload(admin, at);
            case "terminate" -> admin.topics().terminateTopic(at);
            case "quota" -> admin.namespaces().setBacklogQuota(at, BacklogQuota.builder()
                    .limitSize(Long.parseLong(to)).limitTime(-1)
                    .retentionPolicy(BacklogQuota.RetentionPolicy.producer_exception).build());
            case "no-quota" -> admin.namespaces().removeBacklogQuota(at);
            case "message-bytes" -> admin.topicPolicies().setMaxMessageSize(at, Integer.parseInt(to));
            case "no-message-bytes" -> admin.topicPolicies().removeMaxMessageSize(at);
            case "schemas" -> {
                boolean taken = "taken".equals(to);
                admin.namespaces().setSchemaCompatibilityStrategy(at, taken
                        ? SchemaCompatibilityStrategy.ALWAYS_COMPATIBLE
                        : SchemaCompatibilityStrategy.ALWAYS_INCOMPATIBLE);
                call(admin, "setIsAllowAutoUpdateSchema", at, taken, null);
            }
            case "schemas-of" -> {
                return admin.schemas().getAllSchemas(at).stream().map(schema -> Map.of(
                        "kind", schema.getType().getValue(), "data", Tool.hex(schema.getSchema()))).toList();
            }
            case "partitions-of" -> {
                return admin.topics().getPartitionedTopicMetadata(at).partitions;
            }
            case "internals" -> {
                return admin.topics().getInternalStats(at);
            }
            case "replication" -> {
                return admin.topics().getStats(at).getReplication();
            }
            case "stats" -> {
                return admin.topics().getStats(at);
            }
            case "replicate" -> replicate(admin, at, Set.of(to.split(",")));
            case "subscribe" -> admin.topics().createSubscription(at, to, MessageId.earliest);
            case "unsubscribe" -> admin.topics().deleteSubscription(at, to, true);
            case "skip" -> admin.topics().skipMessages(at, to, Long.parseLong(words.get(3)));
            case "clear" -> admin.topics().skipAllMessages(at, to);
            case "expire" -> admin.topics().expireMessages(at, to, Long.parseLong(words.get(3)));
            case "rewind" -> admin.topics().resetCursor(at, to, MessageId.earliest);
            case "delete" -> admin.topics().delete(at, true);
            case "delete-partitioned" -> admin.topics().deletePartitionedTopic(at, true);
            case "grow" -> admin.topics().updatePartitionedTopic(at, Integer.parseInt(to));
            case "ttl" -> admin.namespaces().setNamespaceMessageTTL(at, Integer.parseInt(to));
            case "retain" -> admin.namespaces().setRetention(at, new RetentionPolicies(-1, -1));
            case "compact" -> {
                admin.topics().triggerCompaction(at);
                while (admin.topics().compactionStatus(at).status == LongRunningProcessStatus.Status.RUNNING) {
                    Thread.sleep(50);
                }
                return admin.topics().compactionStatus(at).status;
            }
            case "configure" -> {
                admin.brokers().updateDynamicConfiguration(at, to);
                while (!to.equals(admin.brokers().getRuntimeConfigurations().get(at))) {
                    Thread.sleep(50);
                }
            }
            case "received" -> {
                return admin.topics().getPartitionedStats(at, false).getMsgInCounter();
            }
            case "backlog-bytes" -> {
                var stats = admin.topics().getPartitionedStats(at, false, false, true, false);
                var subscription = stats.getSubscriptions().get(to);
                return subscription == null ? stats.getBytesInCounter() : subscription.getBacklogSize();
            }
            case "owner" -> {
                return admin.lookups().lookupTopic(at);
            }
            case "move" -> {
                return move(admin, at);
            }
            default -> throw new IllegalArgumentException(words.get(0));
        }
        return null;
    }

    /** A broker loses a subscription's first acknowledgements if it is still creating the cursor's ledger. */
    private static void unload(PulsarAdmin admin, String topic) throws Exception {
        while (isSwitchingLedger(admin, topic)) {
            Thread.sleep(20);
        }
        admin.topics().unload(topic);
    }

    private static boolean isSwitchingLedger(PulsarAdmin admin, String topic) throws Exception {
        try {
            var cursors = admin.topics().getInternalStats(topic).cursors.values();
            return cursors.stream().anyMatch(cursor -> "SwitchingLedger".equals(cursor.state));
        } catch (PulsarAdminException partitionedOrMissing) {
            return false;
        }
    }

    /** Sets a namespace's replication clusters. */
    static void replicate(PulsarAdmin admin, String namespace, Set<String> clusters) throws Exception {
        call(admin, "setNamespaceReplicationClusters", namespace, clusters, false);
    }

    /** Calls a method of {@link Namespaces} with as many of the arguments as it takes in this release. */
    private static void call(PulsarAdmin admin, String name, Object... arguments) throws Exception {
        for (var method : Namespaces.class.getMethods()) {
            if (method.getName().equals(name)) {
                method.invoke(admin.namespaces(), Arrays.copyOf(arguments, method.getParameterCount()));
                return;
            }
        }
        throw new NoSuchMethodException(name);
    }

    /** Moves a topic's namespace to the cluster's other broker, and returns that broker's URL. */
    private static String move(PulsarAdmin admin, String topic) throws Exception {
        String before = admin.lookups().lookupTopic(topic);
        for (int attempt = 0; attempt < 10; attempt++) {
            for (String broker : admin.brokers().getActiveBrokers()) {
                String owner;
                try {
                    admin.namespaces().unloadNamespaceBundle(
                            TopicName.get(topic).getNamespace(), admin.lookups().getBundleRange(topic), broker);
                    owner = admin.lookups().lookupTopic(topic);
                } catch (PulsarAdminException.ServerSideErrorException raced) {
                    // A reconnecting client made the other broker claim the bundle at the same moment.
                    continue;
                }
                if (!owner.equals(before)) {
                    return owner;
                }
            }
        }
        throw new IllegalStateException(topic + " stays on " + before);
    }
}
