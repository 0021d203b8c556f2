// Covers checks that the test kit and the node implement separately: plain JSON Schemas, time zones and signed bytes.

const FORMATS = {
  date: ["2028-02-29", "2027-02-29", "2027-3-5", "0000-01-01"],
  time: ["14:30:00Z", "14:30:00", "14:30:00.5+01:00", "14:30:00+01", "24:00:00z", "23:59:60Z", "12:59:60Z", "24:59:00+01:00"],
  "date-time": ["2027-03-05t14:30:00z", "2027-03-05 14:30:00Z", "2027-03-05T14:30:00+0100", "2027-03-05T14:30:00+01", "2027-02-30T14:30:00Z"],
  duration: ["PT1H30S", "P1W", "P1Y1W", "PT", "PT0.5S"],
  period: ["2027-03-05T14:30:00Z/P1D", "P1D/P1D", "soon"],
  email: ["a@b", "a.b+c@d.example.", "a..b@c.de", '"a b"@c.de', "a@[127.0.0.1]", "a@[IPv6:::1]", "zoë@c.de", "@c.de", "a", `${"a".repeat(65)}@c.de`],
  "idn-email": ["zoë@bücher.example", "a+b@c.de", "a b@c.de", "a"],
  hostname: ["a.example.", "-a", "a_b", ""],
  "idn-hostname": ["bücher.example", "a b", "-a"],
  ip: ["127.0.0.1", "::1", "a"],
  ipv4: ["127.0.0.1", "127.0.0.01", "256.0.0.1"],
  ipv6: ["::ffff:127.0.0.1", "::1%lo", "1::2::3"],
  uuid: ["123E4567-e89b-12d3-a456-426614174000", "urn:uuid:123e4567-e89b-12d3-a456-426614174000"],
  uri: ["https://u:p@a.example:1/b?c#d", "https://a.example/ä", "https://a.example/?a[]=1", "http://a:b", "http://[::1]/", "a:", "/a", "a:%z"],
  "uri-reference": ["", "../a?b", 'a"b', "1:b", "//a@b@c"],
  iri: ["https://a.example/ä", "/a"],
  "iri-reference": ["/ä", "a\\b"],
  "uri-template": ["/a/{b}", "/a/{b", "/a{/b}", "/a{?b}", "/a?b={c}", "/a b"],
  "json-pointer": ["", "/a~0", "/a~", "a"],
  "relative-json-pointer": ["0#", "1/a", "01"],
  regex: ["^a+$", "(", "(?=a)"],
  unknown: ["a"],
};
const PATTERNS = ["^\\w\\s\\w$", "^\\S+$", "^a[\\s.]b$", "^a[^\\S\\n]b$", "^a.b$", "a\\b", "a\\B", "^\\p{L}+$"];
const TEXTS = ["a b", "a\u00a0b", "a\u202fb", "a\u3000b", "a\rb", "a\nb", "aéb", "a😀b"];
const cents = { type: "number", multipleOf: 0.01 };

/** Schemas, each with values to try. */
export const CASES: (readonly [object, unknown[]])[] = [
  ...Object.entries(FORMATS).map(([format, values]) => [{ format }, values] as const),
  ...PATTERNS.map((pattern) => [{ pattern }, TEXTS] as const),
  [cents, [19.99, 0.07, -19.99, 0, 19.991, 1e-20, 1_234_567_890.11]],
  [{ anyOf: [cents, { type: "null" }] }, [19.99, 19.991]],
  [{ not: cents }, [19.99, 19.991, 1]],
  [{ multipleOf: 2 }, [4, Number.MAX_SAFE_INTEGER]],
];
export const ZONES = ["PST", "IST", "BST", "EST", "CET", "utc", "GMT", "UCT", "europe/berlin", "US/Pacific", "SystemV/EST5", "+01:00"];

const fields = { type: "object" };
const properties = Object.fromEntries(CASES.map(([schema], index) => [index, schema]));

export default {
  api: 3,
  inboxes: {
    stock: {
      id: (_: unknown, headers: Record<string, string>) => headers.delivery,
      map: () => [{ send: "edge", id: "a", command: "Check" }],
    },
  },
  aggregates: {
    edge: {
      commands: {
        Check: { schema: { ...fields, properties }, decide: () => [{ type: "Checked" }] },
        Plan: { schema: fields, decide: (_: unknown, data: object) => [{ type: "Planned", data }] },
        Show: { schema: fields, decide: (_: unknown, { zone }: any) => (new Date(0).toLocaleString("en", { timeZone: zone }) ? [] : null) },
      },
      events: {
        Checked: { evolve: (state: unknown) => state },
        Planned: {
          schema: fields,
          evolve: (state: unknown) => state,
          effects: (_: unknown, { zone }: any) => [{ timer: "yearly", cron: "0 9 1 7 *", zone, command: "Check" }],
        },
      },
    },
  },
};
