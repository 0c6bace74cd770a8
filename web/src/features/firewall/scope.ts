/** The firewall of the cluster, a node or a guest. */
export interface Scope {
  /** The API path above options, aliases and ipset. */
  base: string;
  mayEdit: boolean;
  /** Set if the rules filter the traffic of nodes. */
  forNodes?: boolean;
}

export const clusterBase = "/cluster/firewall";

/** The firewall changes only through API requests, which emit an event. */
export const slow = { poll: 30_000 };

export type Options = Record<string, string | number | undefined>;
