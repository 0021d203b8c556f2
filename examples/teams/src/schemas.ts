// Schemas that several aggregates share.

import { z } from "zod";

export const slug = z.string().regex(/^[a-z0-9-]{1,40}$/);
export const label = z.string().min(1).max(100);
/** A label as a client sends it. It converts, so only commands and transactions use it, and events use `label`. */
export const trimmed = z.string().trim().min(1).max(100);
export const seats = z.int().min(1).max(100);
