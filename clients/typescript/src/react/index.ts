"use client";

export { useCommand } from "./command.js";
export type { UseCommandResult } from "./command.js";
export { useLive, useLiveGroups } from "./live.js";
export type { UseLiveGroupsOptions, UseLiveGroupsResult, UseLiveOptions, UseLiveResult } from "./live.js";
export { useQueue } from "./queue.js";
export type { UseQueueOptions, UseQueueResult } from "./queue.js";
