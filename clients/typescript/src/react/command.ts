// The hook that sends a command and keeps its outcome for rendering.

import { useCallback, useState, useSyncExternalStore } from "react";
import type { SendOptions, SendResult } from "../aggregate.js";
import type { Client } from "../client.js";
import { hasCode } from "../errors.js";
import type { AggregateType, BodyArguments, CommandBody, CommandName, RejectionOf } from "../types.js";
import { guardUnload } from "./unload.js";

export interface UseCommandResult<Api, T extends string, C extends string> {
  /**
   * Sends commands in call order, and never throws. On failure, it resolves to `undefined` and sets `error`. A superseded
   * command does not set `error`.
   */
  send(id: string, ...rest: BodyArguments<CommandBody<Api, T, C>, SendOptions>): Promise<SendResult<Api, T> | undefined>;
  /** Whether any call has no outcome yet. */
  isPending: boolean;
  /** The latest rejection. The next `send` or `reset` clears it, and `error` too. */
  rejection: RejectionOf<Api, T> | undefined;
  /** An `UnknownOutcomeError` means that the command may be stored. */
  error: Error | undefined;
  reset(): void;
}

interface Sender {
  client: unknown;
  user: number;
}

/** A hook for sending `command`. Its state covers only what this component has sent for the current user. */
export function useCommand<Api, T extends AggregateType<Api>, C extends CommandName<Api, T>>(
  client: Client<Api>,
  type: T,
  command: C,
): UseCommandResult<Api, T, C> {
  const { credentials } = client.transport;
  const getUser = (): number => credentials.user;
  const user = useSyncExternalStore(credentials.subscribe, getUser, getUser);
  const [running, setRunning] = useState<Sender[]>([]);
  const [failure, setFailure] = useState<Sender & { rejection?: RejectionOf<Api, T>; error?: Error }>();
  const reset = useCallback(() => setFailure(undefined), []);

  const send = useCallback(
    async (id: string, body?: unknown, options?: SendOptions): Promise<SendResult<Api, T> | undefined> => {
      const sender = { client, user: credentials.user };
      // The token function may already return another user's token. In that case, attribute the command to that user.
      const { source } = credentials;
      void credentials.check().then(() => {
        if (credentials.source !== source || credentials.user === sender.user) return;
        sender.user = credentials.user;
        setRunning((all) => [...all]);
      });
      reset();
      setRunning((all) => [...all, sender]);
      try {
        const rest = [body, { ...options, ordered: options?.ordered ?? true }] as BodyArguments<CommandBody<Api, T, C>, SendOptions>;
        const result = await guardUnload(client.aggregate(type, id).send(command, ...rest));
        if (!result.ok) setFailure({ ...sender, rejection: result.rejection });
        return result;
      } catch (error) {
        if (!hasCode(error, "superseded")) setFailure({ ...sender, error: error as Error });
        return undefined;
      } finally {
        setRunning((all) => all.filter((other) => other !== sender));
      }
    },
    [client, credentials, type, command, reset],
  );

  const isCurrent = (sender: Sender | undefined): boolean => sender?.client === client && sender.user === user;
  const shown = isCurrent(failure) ? failure : undefined;
  return { send: send as UseCommandResult<Api, T, C>["send"], isPending: running.some(isCurrent), rejection: shown?.rejection, error: shown?.error, reset };
}
