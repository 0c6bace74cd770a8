import { type Guest, type GuestAddresses, splitList } from "@/api";

export interface Row {
  guest: Guest;
  ips: string[];
  macs: string[];
  /** The addresses that another running guest has too. */
  conflicts: string[];
  /** The name, ID and tags in lower case, separated by spaces. */
  text: string;
}

const none: string[] = [];

/** Joins the guests with their addresses. */
export function toRows(guests: Guest[], addresses: GuestAddresses[] = []): Row[] {
  const byGuest = new Map(addresses.map((one) => [one.vmid, one]));
  return guests.map((guest) => ({
    guest,
    ips: byGuest.get(guest.vmid)?.ips ?? none,
    macs: byGuest.get(guest.vmid)?.macs ?? none,
    conflicts: byGuest.get(guest.vmid)?.conflicts ?? none,
    text: `${guest.name} ${guest.vmid} ${guest.tags ?? ""}`.toLowerCase(),
  }));
}

/** An empty value matches every guest. */
export interface Filter {
  q: string;
  /** "qemu" or "lxc". */
  type: string;
  status: string;
  node: string;
  pool: string;
  /** "only" or "hide". */
  templates: string;
}

/** Only a word that looks like an address is compared with addresses: "db" and "10" occur in many by chance. */
function matcher(word: string): (row: Row) => boolean {
  const isIp = /[.:]/.test(word);
  const isMac = /^[0-9a-f]{6,12}$|^[0-9a-f]{0,2}([:-][0-9a-f]{0,2})+$/.test(word);
  const mac = (/[:-]/.test(word) ? word.replaceAll("-", ":") : word.replace(/..(?=.)/g, "$&:")).toUpperCase();
  return (row) =>
    row.text.includes(word) ||
    (isIp && row.ips.some((ip) => ip.includes(word))) ||
    (isMac && row.macs.some((one) => one.includes(mac)));
}

/** The rows that pass every filter and contain every word of the search. */
export function filterRows(rows: Row[], { q, type, status, node, pool, templates }: Filter): Row[] {
  const words = q.toLowerCase().split(/\s+/).filter(Boolean).map(matcher);
  return rows.filter((row) => {
    const { guest } = row;
    return (
      (!type || guest.type === type) &&
      (!status || (guest.status === status && !guest.template)) &&
      (!node || guest.node === node) &&
      (!pool || guest.pool === pool) &&
      (guest.template ? templates !== "hide" : templates !== "only") &&
      words.every((matches) => matches(row))
    );
  });
}

/** Makes numbers in a text compare by value. Comparing such keys is several times faster than Intl.Collator. */
function natural(text: string | undefined): string | undefined {
  return text ? text.toLowerCase().replace(/\d+/g, (digits) => digits.padStart(12, "0")) : undefined;
}

const statusOrder = ["running", "paused", "stopped", "unknown"];
const whileActive = (value: (guest: Guest) => number) => (row: Row) =>
  hasUsage(row.guest) ? value(row.guest) : undefined;

export function hasUsage(guest: Guest): boolean {
  return guest.status === "running" || guest.status === "paused";
}

const sortKeys = {
  status: ({ guest }) => (guest.template ? statusOrder.length : statusOrder.indexOf(guest.status)),
  id: ({ guest }) => guest.vmid,
  name: ({ guest }) => natural(guest.name),
  node: ({ guest }) => natural(guest.node),
  ip: ({ ips: [ip] }) => (ip?.includes(":") ? `v6 ${ip}` : natural(ip)),
  tags: ({ guest }) => splitList(guest.tags).join(" ").toLowerCase() || undefined,
  ha: ({ guest }) => guest.hastate,
  cpu: whileActive((guest) => guest.cpu),
  memory: whileActive((guest) => guest.mem),
  uptime: whileActive((guest) => guest.uptime),
} satisfies Record<string, (row: Row) => string | number | undefined>;

export type ColumnId = keyof typeof sortKeys;

export interface Sort {
  column: ColumnId;
  descending: boolean;
}

/** Reads a sort order from the URL, such as "name" or "-cpu". */
export function parseSort(text: string): Sort {
  const column = text.replace(/^-/, "");
  if (!Object.hasOwn(sortKeys, column)) return { column: "id", descending: false };
  return { column: column as ColumnId, descending: text.startsWith("-") };
}

/** The order after a click on a column, as text for the URL. Usage columns start with the largest value. */
export function nextSort(current: Sort, column: ColumnId): string {
  const descending = current.column === column ? !current.descending : ["cpu", "memory", "uptime"].includes(column);
  return descending ? `-${column}` : column;
}

/** Rows without a value come last in both directions, and equal ones are ordered by ID. */
export function sortRows(rows: Row[], { column, descending }: Sort): Row[] {
  const key: (row: Row) => string | number | undefined = sortKeys[column];
  const direction = descending ? -1 : 1;
  return rows
    .map((row) => ({ row, key: key(row) }))
    .sort((a, b) => {
      if (a.key === b.key) return a.row.guest.vmid - b.row.guest.vmid;
      if (a.key === undefined) return 1;
      if (b.key === undefined) return -1;
      return a.key < b.key ? -direction : direction;
    })
    .map(({ row }) => row);
}
