// Schemas that several aggregates share.

import { z } from "zod";

export const nothing = z.object({});
export const slug = z.string().regex(/^[a-z0-9-]{1,40}$/);
export const label = z.string().trim().min(1).max(100);
export const seats = z.int().min(1).max(100);
export const onePerson = z.object({ person: slug });
export const oneTeam = z.object({ team: slug });
