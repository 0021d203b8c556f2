// Changes a Kafka cluster for a test. Arguments: the broker, and then one of
//   quota BYTES             lets every client produce this many bytes a second
//   await NAME BROKER       waits until this broker leads the topic's first partition
//   topic NAME BROKER...    creates a topic with one partition on each of these brokers; `2,1` adds a follower

import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;

public class Administer {
    static void awaitLeader(String broker, String topic, int leader) throws Exception {
        for (int attempt = 0; attempt < 180; attempt++) {
            // A new client each time, because a reused one may keep asking an unreachable broker.
            try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", broker))) {
                var described = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
                var present = described.partitions().get(0).leader();
                if (present != null && present.id() == leader) {
                    return;
                }
            }
            Thread.sleep(500);
        }
        throw new IllegalStateException("broker " + leader + " does not lead " + topic);
    }

    public static void main(String[] arguments) throws Exception {
        if (arguments[1].equals("await")) {
            awaitLeader(arguments[0], arguments[2], Integer.parseInt(arguments[3]));
            return;
        }
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", arguments[0]))) {
            if (arguments[1].equals("quota")) {
                var anyClient = new HashMap<String, String>();
                anyClient.put(ClientQuotaEntity.CLIENT_ID, null);
                var limit = new ClientQuotaAlteration.Op("producer_byte_rate", Double.valueOf(arguments[2]));
                var quota = new ClientQuotaAlteration(new ClientQuotaEntity(anyClient), List.of(limit));
                admin.alterClientQuotas(List.of(quota)).all().get();
                return;
            }
            var replicas = new HashMap<Integer, List<Integer>>();
            for (int index = 3; index < arguments.length; index++) {
                replicas.put(index - 3, Arrays.stream(arguments[index].split(",")).map(Integer::valueOf).toList());
            }
            admin.createTopics(List.of(new NewTopic(arguments[2], replicas))).all().get();
        }
    }
}
