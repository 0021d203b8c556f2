package peer;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import org.apache.pekko.actor.typed.ActorRef;
import org.apache.pekko.actor.typed.ActorSystem;
import org.apache.pekko.cluster.sharding.typed.javadsl.ClusterSharding;
import org.apache.pekko.http.javadsl.model.ContentType;
import org.apache.pekko.http.javadsl.model.ContentTypes;
import org.apache.pekko.http.javadsl.model.HttpMethods;
import org.apache.pekko.http.javadsl.model.HttpRequest;
import org.apache.pekko.http.javadsl.model.HttpResponse;
import org.apache.pekko.http.javadsl.model.headers.RawHeader;
import org.apache.pekko.japi.function.Function;

/**
 * The URLs, statuses and bodies of src/http.rs, on Pekko HTTP's core API, which costs less than its
 * routing DSL. Ids go into JSON unescaped, which suits a load generator's ids only.
 */
final class Routes {
  private static final String ACCOUNTS = "/v1/aggregates/account/";
  private static final Duration TIMEOUT = Duration.ofSeconds(30);
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final ContentType PROBLEM = ContentTypes.parse("application/problem+json");

  private final ActorSystem<?> system;
  private final ClusterSharding sharding;

  Routes(ActorSystem<?> system) {
    this.system = system;
    this.sharding = ClusterSharding.get(system);
  }

  CompletionStage<HttpResponse> handle(HttpRequest request) {
    String path = request.getUri().path();
    String[] parts =
        path.startsWith(ACCOUNTS) ? path.substring(ACCOUNTS.length()).split("/") : new String[0];
    if (parts.length == 1 && request.method().equals(HttpMethods.GET)) {
      return ask(parts[0], "", Account.Read::new);
    }
    if (parts.length == 3 && parts[1].equals("commands") && request.method().equals(HttpMethods.POST)) {
      return request
          .entity()
          .toStrict(TIMEOUT.toMillis(), system)
          .thenCompose(body -> command(parts[0], parts[2], body.getData().toArray()));
    }
    request.discardEntityBytes(system);
    return now(problem(404, "not-found", ""));
  }

  private CompletionStage<HttpResponse> command(String id, String name, byte[] body) {
    JsonNode fields;
    try {
      fields = JSON.readTree(body);
    } catch (IOException _) {
      return now(problem(400, "malformed-body", ""));
    }
    String owner = fields.path("owner").textValue();
    String currency = fields.path("currency").textValue();
    if (name.equals("OpenAccount") && owner != null && currency != null) {
      return ask(id, "AccountOpened", replyTo -> new Account.Open(owner, currency, replyTo));
    }
    JsonNode amount = fields.path("amount_cents");
    long cents = amount.isIntegralNumber() && amount.canConvertToLong() ? amount.longValue() : -1;
    boolean isDeposit = name.equals("Deposit");
    if (cents < 0 || !(isDeposit || name.equals("Withdraw"))) {
      return now(problem(400, "malformed-body", ""));
    }
    if (cents == 0) {
      return now(problem(422, "command-rejected", "amount-not-positive"));
    }
    String eventType = isDeposit ? "MoneyDeposited" : "MoneyWithdrawn";
    return ask(id, eventType, replyTo -> new Account.Change(isDeposit ? cents : -cents, replyTo));
  }

  private CompletionStage<HttpResponse> ask(
      String id, String eventType, Function<ActorRef<Account.Reply>, Account.Command> command) {
    return sharding
        .entityRefFor(Account.TYPE, id)
        .ask(command, TIMEOUT)
        .thenApply(reply -> response(id, eventType, reply));
  }

  private static HttpResponse response(String id, String eventType, Account.Reply reply) {
    if (reply instanceof Account.Stored stored) {
      long number = stored.sequenceNumber();
      // Pekko does not expose the journal position, so use the sequence number.
      String position = "0:" + number;
      String rest = "\"position\":\"" + position + "\",\"events\":[{\"type\":\"" + eventType
          + "\",\"sequence_number\":" + number + "}]";
      return account(number == 1 ? 201 : 200, id, number, rest)
          .addHeader(RawHeader.create("phalanx-position", position));
    }
    if (reply instanceof Account.Rejected rejected) {
      return problem(422, "command-rejected", rejected.code());
    }
    Account.State state = (Account.State) reply;
    if (state.sequenceNumber() == 0) {
      return problem(404, "aggregate-not-found", "");
    }
    JsonNode fields =
        JSON.createObjectNode()
            .put("owner", state.owner())
            .put("currency", state.currency())
            .put("balance_cents", state.balanceCents())
            .put("status", "open");
    return account(200, id, state.sequenceNumber(), "\"state\":" + fields);
  }

  private static HttpResponse account(int status, String id, long number, String rest) {
    String body = "{\"aggregate_type\":\"account\",\"aggregate_id\":\"" + id
        + "\",\"sequence_number\":" + number + "," + rest + "}";
    return HttpResponse.create()
        .withStatus(status)
        .addHeader(RawHeader.create("etag", "\"" + number + "\""))
        .withEntity(ContentTypes.APPLICATION_JSON, body);
  }

  private static HttpResponse problem(int status, String code, String rejection) {
    String body = "{\"code\":\"" + code + "\",\"rejection\":\"" + rejection + "\"}";
    return HttpResponse.create()
        .withStatus(status)
        .withEntity(PROBLEM, body.getBytes(StandardCharsets.UTF_8));
  }

  private static CompletionStage<HttpResponse> now(HttpResponse response) {
    return CompletableFuture.completedFuture(response);
  }
}
