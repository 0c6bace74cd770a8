import { type Params, splitList } from "@/api";
import { type Config, drives, bootOrder, encodeKeys, read, write } from "@/features/hardware/config";

export type Source = "iso" | "cloud" | "template" | "none";

/** The values of the form. */
export interface Draft {
  source: Source;
  /** A name in the catalog, or the volume of an ISO image or cloud image. */
  image: string;
  template: string;
  mode: "linked" | "full";
  ostype: string;
  name: string;
  node: string;
  cores: string;
  memory: string;
  /** In GiB. It may be empty if the source has a disk. */
  size: string;
  storage: string;
  bridge: string;
  tag: string;
  /** "" to generate it, "text", or a snippet. */
  userData: string;
  userText: string;
  ciuser: string;
  cipassword: string;
  sshkeys: string;
  addressing: "dhcp" | "static";
  ip: string;
  gw: string;
  nameserver: string;
  start: boolean;
  ha: boolean;
  vmid: string;
  pool: string;
  tags: string;
  bus: string;
  bios: string;
  tpm: boolean;
  agent: boolean;
}

/** The values that VMs and containers have in common. */
export type CommonDraft = Pick<
  Draft,
  | "node"
  | "cores"
  | "memory"
  | "size"
  | "storage"
  | "bridge"
  | "tag"
  | "sshkeys"
  | "addressing"
  | "ip"
  | "gw"
  | "nameserver"
  | "start"
  | "ha"
  | "vmid"
  | "pool"
  | "tags"
>;

export function isWindows(ostype: string): boolean {
  return ostype.startsWith("w");
}

/** The operating system that an image's file name suggests. */
export function guessOs(image: string): string {
  const name = image.replace(/.*\//, "");
  if (!/(^|[^a-z])win(dows|\d)|SERVER_EVAL/i.test(name)) return "l26";
  return /win(dows)?[-_ ]?10|201[69]/i.test(name) ? "win10" : "win11";
}

/** The disk that a guest boots from. */
export function bootDisk(config: Config): string | undefined {
  const disks = drives(config, "disk");
  return bootOrder(config).find((slot) => disks.includes(slot)) ?? disks[0];
}

/** Writes the settings that a new guest and a clone have in common. */
export function applySettings(config: Config, draft: Draft, cloudInit: boolean): Config {
  if (draft.cores !== (config.cores ?? "1")) config.cores = draft.cores;
  if (draft.memory !== (read(config, "memory:current") || "512")) write(config, "memory:current", draft.memory);
  write(config, "tags", splitList(draft.tags).join(";"));
  if (draft.bridge) {
    config.net0 ??= isWindows(draft.ostype) ? "e1000e" : "virtio";
    write(config, "net0:bridge", draft.bridge);
    write(config, "net0:tag", draft.tag);
  } else if (read(config, "net0:bridge")) {
    config.net0 = undefined;
  }
  if (!cloudInit) return config;
  write(config, "cicustom:user", draft.userData);
  if (!draft.userData) {
    write(config, "ciuser", draft.ciuser.trim());
    write(config, "sshkeys", encodeKeys(draft.sshkeys));
    if (draft.cipassword) config.cipassword = draft.cipassword;
  }
  if (config.net0) {
    const fixed = draft.addressing === "static";
    write(config, "ipconfig0:ip", fixed ? draft.ip.trim() : "dhcp");
    write(config, "ipconfig0:gw", fixed ? draft.gw.trim() : "");
    if (fixed) write(config, "nameserver", draft.nameserver.trim());
  }
  return config;
}

/** The configuration of a guest that is not a clone. */
export function newGuest(draft: Draft): Params {
  const { source, storage, bus } = draft;
  const cloud = source === "cloud";
  const uefi = draft.bios === "ovmf";
  const windows = isWindows(draft.ostype);
  const volume = `${storage}:${Number(draft.size)}`;
  const config: Config = {
    ostype: draft.ostype,
    scsihw: "virtio-scsi-single",
    [`${bus}0`]: `${volume},discard=on${bus === "sata" ? "" : ",iothread=1"}`,
    agent: draft.agent ? "1" : undefined,
    machine: uefi || windows ? "q35" : undefined,
    bios: uefi ? "ovmf" : undefined,
    efidisk0: uefi ? `${storage}:1,efitype=4m,pre-enrolled-keys=${Number(windows)}` : undefined,
    tpmstate0: draft.tpm ? `${storage}:1,version=v2.0` : undefined,
  };
  if (cloud) {
    // Linux cloud kernels have only virtio drivers, and Windows has none of them.
    config[windows ? "ide2" : "scsi9"] = `${storage}:cloudinit`;
    config.serial0 = "socket";
    config.boot = `order=${bus}0`;
  } else {
    config.ide2 = `${source === "iso" ? draft.image : "none"},media=cdrom`;
  }
  return applySettings(config, draft, cloud);
}

/** The launch parameters common to VMs and containers. An empty option removes the launch's default. */
export function launchParams(draft: CommonDraft, typedId: boolean, options: Params): Params {
  const { node, storage, memory, start, ha } = draft;
  return {
    ...{ node, storage, memory, start, ha },
    vmid: typedId ? draft.vmid : undefined,
    pool: draft.pool || undefined,
    disk: draft.size === "" ? undefined : Number(draft.size),
    "ssh-public-keys": draft.sshkeys.trim(),
    config: Object.entries(options).map(([key, value]) => `${key}=${String(value ?? "")}`),
  };
}

/** The parameters that launch a VM from a cloud image. */
export function launchVm(draft: Draft, typedId: boolean): Params {
  const { bus, image } = draft;
  const own = [`${bus}0`, "memory", "sshkeys", "cipassword", "ciuser"];
  const options = Object.entries({ net0: "", ...newGuest(draft) }).filter(([key]) => !own.includes(key));
  const generated = draft.userData === "";
  const ciuser = generated && draft.ciuser.trim();
  return {
    ...launchParams(draft, typedId, { ...Object.fromEntries(options), ...(ciuser && { ciuser }) }),
    ...{ image, bus, type: "qemu" },
    name: draft.name.trim() || undefined,
    password: (generated && draft.cipassword) || undefined,
    ...(!generated && { "ssh-public-keys": undefined }),
  };
}

/** The form's names for the parameters of a launch. */
export const launchFields: Config = {
  disk: "size",
  network: "bridge",
  "ssh-public-keys": "sshkeys",
  "ha-managed": "ha",
};

/** The field that an error about a parameter concerns. */
export function fieldOf(param: string, message: string, draft: Draft): string {
  if (param === "net0") return /\btag\b/.test(message) ? "tag" : "bridge";
  if (param === "ipconfig0") return /^gw\b/.test(message) ? "gw" : "ip";
  if (param === "ide2" && draft.source === "iso") return "image";
  if (/^(virtio|scsi|sata|ide|efidisk|tpmstate)\d/.test(param)) {
    if (draft.source === "cloud" && (message.includes(draft.image) || message.includes("import"))) return "image";
    return /\bsize\b|too large|GiB/.test(message) ? "size" : "storage";
  }
  const fields: Config = { newid: "vmid", target: "node", full: "mode", cicustom: "userData", password: "cipassword" };
  return fields[param] ?? launchFields[param] ?? param;
}
