package peer;

import org.apache.pekko.actor.typed.ActorRef;
import org.apache.pekko.cluster.sharding.typed.javadsl.EntityTypeKey;
import org.apache.pekko.persistence.typed.PersistenceId;
import org.apache.pekko.persistence.typed.javadsl.CommandHandler;
import org.apache.pekko.persistence.typed.javadsl.Effect;
import org.apache.pekko.persistence.typed.javadsl.EventHandler;
import org.apache.pekko.persistence.typed.javadsl.EventSourcedBehavior;
import org.apache.pekko.persistence.typed.javadsl.RetentionCriteria;

/** The account as a sharded, event-sourced entity, with the rule of src/account.rs. */
final class Account extends EventSourcedBehavior<Account.Command, Account.Event, Account.State> {
  static final EntityTypeKey<Command> TYPE = EntityTypeKey.create(Command.class, "account");

  /** Matches Phalanx's default. */
  private static final int SNAPSHOT_EVERY_EVENTS = 256;

  /** Marks what crosses nodes or goes into a snapshot. */
  public interface Cbor {}

  public sealed interface Command extends Cbor {}

  public record Open(String owner, String currency, ActorRef<Reply> replyTo) implements Command {}

  /** A deposit, or a withdrawal when negative. */
  public record Change(long deltaCents, ActorRef<Reply> replyTo) implements Command {}

  public record Read(ActorRef<Reply> replyTo) implements Command {}

  public sealed interface Reply extends Cbor {}

  public record Stored(long sequenceNumber) implements Reply {}

  public record Rejected(String code) implements Reply {}

  /** Also the reply to a read. The sequence number is 0 until the account is open. */
  public record State(String owner, String currency, long balanceCents, long sequenceNumber)
      implements Reply {}

  public sealed interface Event {}

  public record Opened(String owner, String currency) implements Event {}

  public record Changed(long deltaCents) implements Event {}

  Account(String id) {
    super(PersistenceId.of(TYPE.name(), id));
  }

  @Override
  public State emptyState() {
    return new State("", "", 0, 0);
  }

  @Override
  public CommandHandler<Command, Event, State> commandHandler() {
    return newCommandHandlerBuilder()
        .forAnyState()
        .onCommand(Change.class, this::change)
        .onCommand(Read.class, (state, read) -> Effect().reply(read.replyTo(), state))
        .onCommand(Open.class, this::open)
        .build();
  }

  @Override
  public EventHandler<State, Event> eventHandler() {
    return newEventHandlerBuilder()
        .forAnyState()
        .onEvent(Changed.class, Account::changed)
        .onEvent(Opened.class, opened -> new State(opened.owner(), opened.currency(), 0, 1))
        .build();
  }

  @Override
  public RetentionCriteria retentionCriteria() {
    return RetentionCriteria.snapshotEvery(SNAPSHOT_EVERY_EVENTS, 2);
  }

  private static State changed(State state, Changed event) {
    long balance = state.balanceCents() + event.deltaCents();
    return new State(state.owner(), state.currency(), balance, state.sequenceNumber() + 1);
  }

  private Effect<Event, State> open(State state, Open open) {
    if (state.sequenceNumber() > 0) {
      return Effect().reply(open.replyTo(), new Rejected("account-already-open"));
    }
    return store(new Opened(open.owner(), open.currency()), open.replyTo());
  }

  private Effect<Event, State> change(State state, Change change) {
    if (state.sequenceNumber() == 0) {
      return Effect().reply(change.replyTo(), new Rejected("account-not-open"));
    }
    // A sum that overflows is negative too.
    if (state.balanceCents() + change.deltaCents() < 0) {
      return Effect().reply(change.replyTo(), new Rejected("insufficient-funds"));
    }
    return store(new Changed(change.deltaCents()), change.replyTo());
  }

  /** Persists the event, and replies once the database has committed it. */
  private Effect<Event, State> store(Event event, ActorRef<Reply> replyTo) {
    return Effect().persist(event).thenReply(replyTo, state -> new Stored(state.sequenceNumber()));
  }
}
