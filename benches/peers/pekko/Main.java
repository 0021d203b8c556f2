package peer;

import com.typesafe.config.Config;
import org.apache.pekko.actor.typed.ActorSystem;
import org.apache.pekko.actor.typed.javadsl.Behaviors;
import org.apache.pekko.cluster.Cluster;
import org.apache.pekko.cluster.sharding.typed.javadsl.ClusterSharding;
import org.apache.pekko.cluster.sharding.typed.javadsl.Entity;
import org.apache.pekko.http.javadsl.Http;
import org.apache.pekko.persistence.jdbc.testkit.javadsl.SchemaUtils;

/** One node of the Pekko contestant: HTTP, cluster sharding and persistence over PostgreSQL. */
public final class Main {
  private Main() {}

  /** Takes its settings from system properties, and listens once every node has joined. */
  public static void main(String[] arguments) {
    // Exit on a startup failure; otherwise Pekko's threads keep the JVM alive.
    Thread.currentThread().setUncaughtExceptionHandler((_, error) -> exit(error));
    ActorSystem<Void> system = ActorSystem.create(Behaviors.empty(), "peer");
    Config peer = system.settings().config().getConfig("peer");
    if (peer.getInt("cluster-port") == peer.getInt("seed-port")) {
      SchemaUtils.createIfNotExists(system).toCompletableFuture().join();
    }
    ClusterSharding.get(system).init(Entity.of(Account.TYPE, entity -> new Account(entity.getEntityId())));
    Routes routes = new Routes(system);
    Runnable listen =
        () ->
            Http.get(system)
                .newServerAt("127.0.0.1", peer.getInt("http-port"))
                .bind(routes::handle)
                .exceptionally(Main::exit);
    Cluster.get(system).registerOnMemberUp(listen);
  }

  private static <T> T exit(Throwable error) {
    error.printStackTrace();
    System.exit(1);
    return null;
  }
}
