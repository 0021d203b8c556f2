// The app shell, which shows the signed-in user, their teams and their invitations.

import { PhalanxError } from "phalanx-client";
import { useLive } from "phalanx-client/react";
import { type ReactNode, useState } from "react";
import { teamOf } from "../src/ids.js";
import { SEAT_CENTS } from "../src/price.js";
import { Action } from "./Action.js";
import { Billing } from "./Billing.js";
import { db } from "./db.js";
import { Documents } from "./Documents.js";
import { Members } from "./Members.js";
import { euros, explain } from "./text.js";

export function App({ user, token }: { user: string; token: string }): ReactNode {
  const { rows, status, error } = useLive(db, "people", { id: user });
  const me = rows?.[0];

  async function erase(): Promise<void> {
    if (!confirm("Erase your name and leave all teams? This cannot be undone.")) return;
    const reply = await fetch(`/v1/aggregates/person/${user}/erase`, { method: "POST", headers: { Authorization: `Bearer ${token}` } });
    if (!reply.ok) throw new PhalanxError("erasure-failed", await reply.text(), { status: reply.status });
  }

  return (
    <>
      <header>
        <h1>Teams</h1>
        <span role="status" className={status}>{status}</span>
        {me?.name}
        {me && <Action label="Erase me" run={erase} />}
      </header>
      {status === "failed" && <p role="alert">{explain(error)}</p>}
      {rows && !me && <Action label="Register" field="Your name" run={(name) => db.aggregate("person", user).send("Register", { name })} />}
      {me && <Workspace user={user} />}
    </>
  );
}

function Workspace({ user }: { user: string }): ReactNode {
  // The policy narrows this to the user's teams.
  const teams = useLive(db, "teams", { sort: "name" }).rows ?? [];
  const invitations = useLive(db, "invitations", { person: user }).rows ?? [];
  const [chosen, choose] = useState("");
  const current = teams.find(({ id }) => id === chosen) ?? teams[0];
  const terms = { owner: user, seats: 2, zone: new Intl.DateTimeFormat().resolvedOptions().timeZone };

  return (
    <main>
      <section>
        <h2>Your teams</h2>
        <ul aria-label="Teams">
          {teams.map((team) => (
            <li key={team.id}>
              <button aria-current={team === current} onClick={() => choose(team.id)}>{team.name}</button>
            </li>
          ))}
        </ul>
        <ul aria-label="Invitations">
          {invitations.map(({ id, message }) => (
            <li key={id}>
              <span>{message}</span>
              <Action label="Accept" run={() => db.transaction("JoinTeam", { invitation: id })} />
            </li>
          ))}
        </ul>
        <Action label="Create" field="New team" run={(name) => db.transaction("CreateTeam", { team: crypto.randomUUID(), name, ...terms })}>
          <small>{terms.seats} seats cost {euros(terms.seats * SEAT_CENTS)} a month. This month is charged at once.</small>
        </Action>
      </section>
      {current && <Documents key={current.id} user={user} team={teamOf(current.id)} />}
      {current && (
        <div key={teamOf(current.id)}>
          <Members user={user} team={current} />
          {current.owner === user && <Billing team={teamOf(current.id)} />}
        </div>
      )}
    </main>
  );
}
