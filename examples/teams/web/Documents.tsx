// A team's documents. Every change goes through the queue, so it shows at once and survives going offline.

import type { Command, Row } from "phalanx-client";
import { useLive, useQueue } from "phalanx-client/react";
import { type ReactNode, useState } from "react";
import { teamOf } from "../src/ids.js";
import { Action } from "./Action.js";
import { type Api, db } from "./db.js";
import { explainStatus, sentence } from "./text.js";

type Document = Row<Api, "documents">;

/** What the rows will be once the node has accepted the command. */
function predict(team: string, rows: Document[], change: Command<Api>): Document[] {
  if (change.type !== "document" || teamOf(change.id) !== team) return rows;
  switch (change.command) {
    case "Create":
      return [...rows, { id: change.id, team, title: change.body.title, text: "", revision: 0 }];
    case "Edit":
      return rows.map((row) => (row.id === change.id ? { ...row, ...change.body } : row));
    case "Delete":
      return rows.filter((row) => row.id !== change.id);
  }
}

export function Documents({ user, team }: { user: string; team: string }): ReactNode {
  const { entries, add, resolve } = useQueue(db, user);
  const [editing, edit] = useState("");
  const { rows = [], next_cursor, isOptimistic } = useLive(db, "documents", { team, limit: 500 }, {
    optimistic: (known, change) => predict(team, known, change),
  });

  async function enqueue(change: Command<Api>): Promise<void> {
    await add(change);
    edit("");
  }

  return (
    <section>
      <h2>Documents</h2>
      <ul aria-label="Documents">
        {rows.toSorted((a, b) => a.title.localeCompare(b.title)).map((row) => (
          <li key={row.id} aria-busy={isOptimistic(row)}>
            <div>
              <b>{row.title}</b>
              <small>{row.text}</small>
              {editing === row.id && (
                <Action
                  label="Save"
                  field="New text"
                  initial={row.text}
                  input={{ autoFocus: true, required: false, maxLength: 10_000 }}
                  run={(text) => enqueue({ type: "document", id: row.id, command: "Edit", body: { text } })}
                >
                  <button type="button" onClick={() => edit("")}>Cancel</button>
                </Action>
              )}
            </div>
            {editing !== row.id && <button onClick={() => edit(row.id)}>Edit</button>}
            {editing !== row.id && <Action label="Delete" run={() => enqueue({ type: "document", id: row.id, command: "Delete" })} />}
          </li>
        ))}
      </ul>
      {next_cursor && <small>Only the first {rows.length} are shown.</small>}
      <Action
        label="Add"
        field="New document"
        run={(title) => enqueue({ type: "document", id: `${team}!${crypto.randomUUID()}`, command: "Create", body: { title } })}
      />
      {entries.length > 0 && <small>Unsaved changes: {entries.length}</small>}
      {entries.filter(({ status }) => status === "rejected" || status === "failed").map((entry) => (
        <p role="alert" key={entry.key}>
          {entry.command}: {entry.status === "rejected" && entry.problem ? sentence(entry.problem.detail) : explainStatus(entry.problem?.status)}{" "}
          <button onClick={() => resolve(entry, "drop")}>Discard</button>
        </p>
      ))}
    </section>
  );
}
