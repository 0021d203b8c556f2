// Seats that a guest can hold for a minute: an aggregate with a timer, a view and a publication.
//
//   phalanx deploy seats.js
//   curl --json '{"guest": "ada"}' http://127.0.0.1:8080/v1/aggregates/seat/12a/commands/Hold
//   curl 'http://127.0.0.1:8080/v1/views/seats?guest=ada'

const HOLD_MS = 60_000;

const text = { type: "string" };

/**
 * The JSON Schema of an object with exactly these properties.
 * @param {Record<string, object>} properties
 */
function object(properties) {
  return { type: "object", properties, required: Object.keys(properties), additionalProperties: false };
}

export default {
  api: 3,
  description: "Seats, and who holds them.",

  aggregates: {
    seat: {
      description: "A seat that one guest at a time can hold.",
      initial: { guest: null },
      // The reasons that clients may give for reading the current state, each with a limit in reads per second.
      justifications: { operator: 50 },
      rejections: { "seat-taken": object({ guest: text }) },
      commands: {
        Hold: {
          description: "Holds a free seat for a minute.",
          schema: object({ guest: text }),
          decide(seat, { guest }) {
            if (seat.guest !== null) return { rejection: "seat-taken", detail: "the seat is already held", guest: seat.guest };
            return [{ type: "Held", data: { guest } }];
          },
        },
        // Only the timer sends it.
        Expire: { internal: true, decide: () => [{ type: "Freed" }] },
      },
      events: {
        Held: {
          schema: object({ guest: text }),
          evolve: (seat, { guest }) => ({ ...seat, guest }),
          effects: (_seat, _data, context) => [{ timer: "hold", at: context.now + HOLD_MS, command: "Expire" }],
        },
        Freed: { evolve: (seat) => ({ ...seat, guest: null }) },
      },
    },
  },

  views: {
    seats: {
      description: "The seats that are held.",
      key: "id",
      columns: { id: "text", guest: "text" },
      indexes: [["guest"]],
      on: {
        seat: {
          Held: ({ guest }, meta, rows) => rows.put({ id: meta.id, guest }),
          Freed: (_data, meta, rows) => rows.delete(meta.id),
        },
      },
    },
  },

  publications: {
    holds: {
      description: "Announces each seat that is held, without naming the guest.",
      events: { "seat.held": object({ seat: text }) },
      on: { seat: { Held: (_data, meta) => ({ type: "seat.held", data: { seat: meta.id } }) } },
    },
  },
};
