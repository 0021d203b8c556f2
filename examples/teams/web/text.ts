// Formats amounts and errors for users. Error messages are for developers, so the text is chosen by HTTP status.

import { PhalanxError, UnknownOutcomeError } from "phalanx-client";

const currency = new Intl.NumberFormat(undefined, { style: "currency", currency: "EUR" });

export const euros = (cents: number): string => currency.format(cents / 100);

/** Formats a rejection's detail as a sentence. The module words these details for end users. */
export const sentence = (detail: string): string => `${detail.charAt(0).toUpperCase()}${detail.slice(1)}.`;

export function explainStatus(status: number | undefined): string {
  switch (status) {
    case 400:
    case 413:
      return "That is not a valid entry.";
    case 401:
      return "Your sign-in has expired. Please sign in again.";
    case 403:
      return "You are not allowed to do that.";
    case 410:
      return "This has been erased, and cannot be used again.";
    default:
      return "The service is not available. Please try again later.";
  }
}

export function explain(error: unknown): string {
  if (error instanceof UnknownOutcomeError) return "We could not confirm your change. Please check whether it was saved before you try again.";
  return explainStatus(error instanceof PhalanxError ? error.status : undefined);
}
