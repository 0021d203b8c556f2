// A team's members. Its owner invites and removes them.

import type { Row } from "phalanx-client";
import { useCommand, useLive } from "phalanx-client/react";
import type { ReactNode } from "react";
import { teamOf } from "../src/ids.js";
import { Action } from "./Action.js";
import { type Api, db } from "./db.js";

export function Members({ user, team: { id, name, owner } }: { user: string; team: Row<Api, "teams"> }): ReactNode {
  const team = teamOf(id);
  const isOwner = owner === user;
  const members = useLive(db, "members", { team, sort: "name", limit: 100 }).rows ?? [];
  const invited = useLive(db, "invitations", { team }, { enabled: isOwner }).rows ?? [];
  const remove = useCommand(db, "team", "Remove");

  return (
    <section>
      <h2>Members</h2>
      <ul aria-label="Members">
        {members.map(({ person, ...member }) => (
          <li key={person}>
            <span>{member.name}</span>
            {person !== owner && (isOwner || person === user) && (
              <button disabled={remove.isPending} onClick={() => remove.send(id, { person })}>{isOwner ? "Remove" : "Leave"}</button>
            )}
          </li>
        ))}
      </ul>
      {remove.error !== undefined && <p role="alert">{String(remove.error)}</p>}
      {invited.length > 0 && <small>Invited: {invited.map(({ person }) => person).join(", ")}</small>}
      {isOwner && (
        <Action
          label="Invite"
          field="User, such as bob"
          run={(person) => db.aggregate("invitation", `${team}!${crypto.randomUUID()}`).send("Invite", { person: person.toLowerCase(), message: name })}
        />
      )}
    </section>
  );
}
