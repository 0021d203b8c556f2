// A button, with or without a field, that shows why its write was refused.

import { type ReactNode, useActionState } from "react";

type Outcome = { ok: true } | { ok: false; rejection: { code: string; detail: string } };

interface Props {
  label: string;
  field?: string;
  run: (value: string) => Promise<Outcome | void>;
}

export function Action({ label, field, run }: Props): ReactNode {
  const [refusal, action, isPending] = useActionState(async (_: string, form: FormData) => {
    try {
      const outcome = await run(String(form.get("value")).trim());
      return outcome && !outcome.ok ? outcome.rejection.detail : "";
    } catch (error) {
      return error instanceof Error ? error.message : String(error);
    }
  }, "");
  return (
    <form action={action} className={field ? undefined : "plain"}>
      {field && <input name="value" aria-label={field} placeholder={field} required maxLength={100} disabled={isPending} />}
      <button disabled={isPending}>{label}</button>
      {refusal && <p role="alert">{refusal}</p>}
    </form>
  );
}
