// A page with the React guide's components. Each marked line in `useMistakes` must be a type error.

import type { Client, Page, Row } from "phalanx-client";
import { useCommand, useLive, useLiveGroups, useQueue } from "phalanx-client/react";
import { StrictMode, useState } from "react";
import type { paths as Api } from "./api.js";
import { Accounts, Deposits, Note, Total, db } from "./guide.js";

type Account = Row<Api, "accounts">;

export { db };

function Opener({ user, initial }: { user: string; initial: Page<Account> }) {
  const [currency, setCurrency] = useState("EUR");
  const { send, isPending } = useCommand(db, "account", "OpenAccount");
  const { rows, isOptimistic } = useLive(db, "accounts", { currency }, {
    initial,
    optimistic: (before, sent) => (sent.command === "OpenAccount" ? [...before, { ...initial.rows[0]!, id: sent.id }] : before),
  });
  return (
    <>
      <p id="ids">{rows ? `[${rows.map((row) => row.id + (isOptimistic(row) ? "?" : ""))}]` : "loading"}</p>
      <button onClick={() => send(`${user}-2`, { owner: user, currency })}>{isPending ? "Opening" : "Open"}</button>
      <button onClick={() => setCurrency("USD")}>Dollars</button>
    </>
  );
}

export function App({ initial, bobsToken }: { initial: Page<Account>; bobsToken: string }) {
  const [user, setUser] = useState("ada");
  const signIn = (): void => {
    db.setToken(bobsToken);
    setUser("bob");
  };
  return (
    <StrictMode>
      <h1>Hello {user}</h1>
      <Accounts />
      <Total />
      <Deposits user={user} id={`${user}-1`} />
      <Opener user={user} initial={initial} />
      <button onClick={signIn}>Switch</button>
      <Note client={db as unknown as Client} id="n" text="" />
    </StrictMode>
  );
}

export function useMistakes(): void {
  void [useLive(db, "accounts").error?.message, useLiveGroups(db, "accounts").error?.code];
  // @ts-expect-error
  useLive(db, "acounts");
  // @ts-expect-error
  useLive(db, "accounts", { colour: "red" });
  // @ts-expect-error
  useLive(db, "accounts", {}, { optimistic: (rows, sent) => [...rows, { id: sent.id }] });
  // @ts-expect-error
  void useLiveGroups(db, "accounts", { by: ["owner"] }).groups?.[0]?.by.currency;
  // @ts-expect-error
  useCommand(db, "account", "Steal");
  // @ts-expect-error
  void useCommand(db, "account", "Deposit").send("a", { amount: 1 });
  // @ts-expect-error
  void (useCommand(db, "account", "Deposit").rejection?.code === "no-such-rejection");
  // @ts-expect-error
  void useQueue(db, "ada").add({ type: "account", id: "a", command: "Deposit" });
}
