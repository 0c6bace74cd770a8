import { type Params, printProperties, splitList } from "@/api";

import { type CommonDraft, launchFields, launchParams } from "./draft";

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
  size: "4",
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

/** The parameters that launch the container. */
export function launchContainer(draft: ContainerDraft, typedId: boolean): Params {
  const options = {
    cores: draft.cores,
    swap: draft.swap,
    unprivileged: Number(draft.unprivileged),
    net0: firstNic(draft),
    nameserver: splitList(draft.nameserver).join(" "),
    searchdomain: splitList(draft.searchdomain).join(" "),
    tags: splitList(draft.tags).join(";"),
    features: draft.nesting ? "nesting=1" : "",
  };
  return {
    ...launchParams(draft, typedId, options),
    ...{ image: draft.ostemplate, type: "lxc" },
    name: draft.hostname.trim() || undefined,
    password: draft.password || undefined,
  };
}

/** The field that an error about a parameter concerns. */
export function containerFieldOf(param: string, message: string): string {
  if (param === "net0") return /\b(tag|gw|ip)\b/.exec(message)?.[1] ?? "bridge";
  if (param === "rootfs") return /\bsize\b|too (large|small)|GiB/.test(message) ? "size" : "storage";
  const fields: Record<string, string> = { image: "ostemplate", features: "nesting" };
  return fields[param] ?? launchFields[param] ?? param;
}
