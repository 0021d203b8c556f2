// Each team is a partition, so one pattern of the policy covers its aggregates, and a transaction can span them.

/** The id of the team itself, and of its subscription. */
export const mainId = (team: string): string => `${team}!main`;

/** The id depends only on the team and the person, so no duplicate can remain after an invitation is withdrawn. */
export const invitationId = (team: string, person: string): string => `${team}!${person}`;

export const teamOf = (id: string): string => id.slice(0, id.indexOf("!"));
