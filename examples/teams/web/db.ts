// The client. `phalanx dev --types` writes api.ts from the module.

import { connect } from "phalanx-client";
import type { paths } from "./api.js";

export type Api = paths;

export const db = connect<Api>({ urls: location.origin, ordered: true });
