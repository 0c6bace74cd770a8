import { byName, type Params, parseProperties, printProperties } from "@/api";

/** A guest's configuration with every value as text. */
export type Config = Record<string, string | undefined>;

export function toConfig(values: Record<string, string | number | undefined>): Config {
  return Object.fromEntries(Object.entries(values).map(([key, value]) => [key, value?.toString()]));
}

/** The family of a configuration key, which is the key without its number: "net" for net0. */
export function family(key: string): string {
  return key.replace(/\d+$/, "");
}

/** The property whose name may be omitted in a key's value. */
function defaultProperty(key: string): string {
  const names: Config = {
    agent: "enabled",
    cpu: "cputype",
    dev: "path",
    machine: "type",
    memory: "current",
    net: "model",
    rng: "source",
    startup: "order",
    vga: "type",
    watchdog: "model",
  };
  return names[family(key)] ?? "file";
}

const macAddress = /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/i;

/** The properties of a key. A VM's MODEL=MAC becomes model and macaddr, and a container's volume becomes file. */
export function properties(config: Config, key: string): Config {
  const { volume, ...all }: Config = parseProperties(config[key], defaultProperty(key));
  if (volume) return { file: volume, ...all };
  const model = Object.keys(all).find((name) => !/^(mac|hw)addr$/.test(name) && macAddress.test(all[name] ?? ""));
  if (family(key) !== "net" || !model) return all;
  const { [model]: macaddr, ...rest } = all;
  return { model, macaddr, ...rest };
}

function print(key: string, all: Config): string {
  if (family(key) === "net" && all.model && all.macaddr && macAddress.test(all.macaddr)) {
    const { model, macaddr, ...rest } = all;
    return printProperties({ [model]: macaddr, ...rest });
  }
  if (key === "startup") return printProperties(all);
  const first = defaultProperty(key);
  return printProperties({ [first]: undefined, ...all }, first);
}

/** Reads a setting: a whole key such as "cores", or one property such as "net0:tag". It is "" if it is not set. */
export function read(config: Config, setting: string): string {
  const [key = "", property] = setting.split(":");
  return (property ? properties(config, key)[property] : config[key]) ?? "";
}

/** Changes a setting and keeps the key's other properties. "" removes it. */
export function write(config: Config, setting: string, value: string): void {
  const [key = "", property] = setting.split(":");
  config[key] = (property ? print(key, { ...properties(config, key), [property]: value }) : value) || undefined;
}

/** The parameters that turn one configuration into another. */
export function difference(from: Config, to: Config): Params {
  const changed = Object.keys({ ...from, ...to }).filter((key) => from[key] !== to[key]);
  const removed = changed.filter((key) => to[key] === undefined);
  const set = changed.filter((key) => to[key] !== undefined).map((key) => [key, to[key]]);
  return Object.fromEntries(removed.length > 0 ? [...set, ["delete", removed.join(",")]] : set) as Params;
}

export function isOn(value: string | undefined, byDefault = false): boolean {
  return value ? /^(1|on|yes|true)$/i.test(value) : byDefault;
}

/** The keys of the given families that are set, in natural order. */
export function keysOf(config: Config, ...families: string[]): string[] {
  return Object.keys(config)
    .filter((key) => config[key] !== undefined && key !== family(key) && families.includes(family(key)))
    .sort(byName);
}

const slotCounts: Record<string, number> = {
  virtio: 16,
  scsi: 31,
  sata: 6,
  ide: 4,
  net: 32,
  serial: 4,
  mp: 256,
  dev: 256,
};

export function freeSlot(config: Config, name: string): string | undefined {
  return Array.from({ length: slotCounts[name] ?? 0 }, (_, index) => `${name}${index}`).find((key) => !config[key]);
}

export type DriveKind = "disk" | "cdrom" | "cloudinit";

export function driveKind(config: Config, key: string): DriveKind {
  const { file = "", media } = properties(config, key);
  if (/[:/]vm-\d+-cloudinit(\.\w+)?$|:cloudinit$/.test(file)) return "cloudinit";
  return media === "cdrom" ? "cdrom" : "disk";
}

export function drives(config: Config, kind?: DriveKind): string[] {
  return keysOf(config, "virtio", "scsi", "sata", "ide").filter((key) => !kind || driveKind(config, key) === kind);
}

/** The keys of a container's root disk and mount points. */
export function mounts(config: Config): string[] {
  return [...(config.rootfs ? ["rootfs"] : []), ...keysOf(config, "mp")];
}

/** The keys of a VM's drives, EFI disk and TPM state, or of a container's mounts. */
export function volumeKeys(config: Config): string[] {
  return [...drives(config), ...keysOf(config, "efidisk", "tpmstate"), ...mounts(config)];
}

export function bootOrder(config: Config): string[] {
  return read(config, "boot:order").split(";").filter(Boolean);
}

/** The size of a drive in bytes, if the configuration has it. */
export function driveSize(config: Config, key: string): number | undefined {
  const [, number, unit = ""] = /^([\d.]+)([KMGT])?$/.exec(read(config, `${key}:size`)) ?? [];
  return number ? Number(number) * 1024 ** ["", "K", "M", "G", "T"].indexOf(unit) : undefined;
}

export const gib = 1024 ** 3;

/** The size parameter of a resize. */
export function sizeParameter(sizeGib: number): string {
  return `${Math.ceil(sizeGib * 1024)}M`;
}

/** The storage of a volume; "" for a path on the node. */
export function storageOf(volume: string): string {
  return /^([^/:]+):/.exec(volume)?.[1] ?? "";
}

/** "debian.iso" for nas:iso/debian.iso. */
export function fileName(volume: string): string {
  return storageOf(volume) ? volume.replace(/^.*[:/]/, "") : volume;
}

export function decodeKeys(sshkeys: string | undefined): string {
  try {
    return decodeURIComponent(sshkeys ?? "").trim();
  } catch {
    return sshkeys ?? "";
  }
}

export function encodeKeys(text: string): string {
  return encodeURIComponent(text.trim());
}
