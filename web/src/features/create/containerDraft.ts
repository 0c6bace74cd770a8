import { type Params, printProperties, splitList } from "@/api";

import type { CommonDraft } from "./draft";

/** The values of the form for a container. */
export interface ContainerDraft extends CommonDraft {
  ostemplate: string;
  hostname: string;
  swap: string;
  password: string;
  searchdomain: string;
  unprivileged: boolean;
  nesting: boolean;
}

export const containerDefaults = {
  hostname: "",
  cores: "1",
  memory: "512",
  swap: "512",
  size: "8",
  tag: "",
  addressing: "dhcp",
  ip: "",
  gw: "",
  password: "",
  sshkeys: "",
  nameserver: "",
  searchdomain: "",
  tags: "",
} satisfies Partial<ContainerDraft>;

function firstNic({ bridge, tag, addressing, ip, gw }: ContainerDraft): string {
  const address = addressing === "static" ? { ip: ip.trim(), gw: gw.trim() } : { ip: "dhcp" };
  return bridge && printProperties({ name: "eth0", bridge, tag, ...address });
}

/** The parameters that create the container. */
export function newContainer(draft: ContainerDraft): Params {
  const { vmid, ostemplate, cores, memory, swap, password, pool, unprivileged } = draft;
  const params = {
    ...{ vmid, ostemplate, cores, memory, swap, password, pool, unprivileged },
    hostname: draft.hostname.trim(),
    rootfs: `${draft.storage}:${Number(draft.size)}`,
    format: "auto",
    net0: firstNic(draft),
    nameserver: splitList(draft.nameserver).join(" "),
    searchdomain: splitList(draft.searchdomain).join(" "),
    "ssh-public-keys": draft.sshkeys.trim(),
    tags: splitList(draft.tags).join(";"),
    features: draft.nesting ? "nesting=1" : "",
    start: draft.start || "",
    "ha-managed": draft.ha || "",
  };
  return Object.fromEntries(Object.entries(params).filter(([, value]) => value !== ""));
}

/** The field that an error about a parameter concerns. */
export function containerFieldOf(param: string, message: string): string {
  if (param === "net0") return /\b(tag|gw|ip)\b/.exec(message)?.[1] ?? "bridge";
  if (param === "rootfs") return /\bsize\b|too (large|small)|GiB/.test(message) ? "size" : "storage";
  const fields: Record<string, string> = { "ssh-public-keys": "sshkeys", "ha-managed": "ha", features: "nesting" };
  return fields[param] ?? param;
}
