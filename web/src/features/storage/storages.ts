import { path, splitList, useGet } from "@/api";
import { fileStorageTypes, type StorageType } from "@/api/wire";
import { t } from "@/i18n";

/** A section of storage.cfg. Lists are separated by commas. */
export interface StorageConfig {
  storage: string;
  type: string;
  content: string;
  shared: 0 | 1;
  digest?: string;
  disable?: 0 | 1;
  nodes?: string;
  "late-writes"?: string;
  path?: string;
  is_mountpoint?: string;
  server?: string;
  export?: string;
  options?: string;
  client?: string;
  pool?: string;
  blocksize?: string;
  sparse?: 0 | 1;
  vgname?: string;
  thinpool?: string;
  saferemove?: 0 | 1;
  format?: string;
  preallocation?: string;
  namespace?: string;
  monhost?: string;
  username?: string;
  "prune-backups"?: string;
  "max-protected-backups"?: number;
  backend?: string;
  endpoint?: string;
  bucket?: string;
  prefix?: string;
  region?: string;
  "access-key"?: string;
  tls?: 0 | 1;
  "ca-cert"?: string;
  port?: number;
  "host-key"?: string;
}

export interface Volume {
  volid: string;
  content: string;
  format: string;
  size: number;
  used: number;
  vmid?: number;
  ctime?: number;
}

/** A storage on one node. */
export interface Place {
  storage: string;
  node: string;
}

const diskContents = ["images", "rootdir"];
const fileContents = ["iso", "import", "vztmpl", "snippets", "backup"];

export const storageAcl = (storage: string) => `/storage/${storage}`;
export const placePath = ({ node, storage }: Place) => path`/nodes/${node}/storage/${storage}`;
export const holdsFiles = (type: string) => fileStorageTypes.includes(type);
export const isDiskContent = (content: string) => diskContents.includes(content);

/** The content types that a type of storage supports. */
export function contentTypes(type: string): string[] {
  if (type === "kopia") return ["backup"];
  return holdsFiles(type) ? [...diskContents, ...fileContents] : diskContents;
}

export const backendNames = (): Record<string, string> => ({ dir: t("Directory"), s3: "S3", sftp: "SFTP" });

/** The last part of a volume ID: the name of its file or device. */
export const volumeName = (volid: string) => volid.slice(volid.indexOf(":") + 1).replace(/^.*\//, "");

export function useStorageConfigs() {
  return useGet<StorageConfig[]>("/storage");
}

export function useVolumes(place: Place) {
  return useGet<Volume[]>(`${placePath(place)}/content`);
}

/** The names of all storage types, in the order in which they are offered. */
export const typeNames = (): Record<string, string> =>
  ({
    zfspool: "ZFS",
    lvmthin: "LVM-thin",
    lvm: "LVM",
    rbd: "Ceph RBD",
    dir: t("Directory"),
    nfs: "NFS",
    kopia: t("Kopia repository"),
  }) satisfies Record<StorageType, string>;

export const typeName = (type: string) => typeNames()[type] ?? type;

export function contentName(content: string): string {
  const names: Record<string, string> = {
    images: t("Disks"),
    rootdir: t("Container volumes"),
    iso: t("ISO images"),
    import: t("Cloud images"),
    vztmpl: t("Container templates"),
    snippets: t("Snippets"),
    backup: t("Backups"),
  };
  return names[content] ?? content;
}

/** The content types of a storage that have an effect. */
export function contentsOf({ content, type }: StorageConfig): string[] {
  return contentTypes(type).filter((one) => splitList(content).includes(one));
}

/** The list in which a content type appears. The disks of VMs and the volumes of containers share one. */
export function listOf(content: string): string {
  return isDiskContent(content) ? "images" : content;
}

/** Where a storage keeps its data: a path, an export, a pool, a volume group or a bucket. */
export function locationOf(config: StorageConfig): string {
  if (config.type === "nfs") return `${config.server}:${config.export}`;
  if (config.backend === "s3") return [config.endpoint, config.bucket, config.prefix].filter(Boolean).join("/");
  if (config.backend === "sftp") return `${config.username}@${config.server}:${config.path}`;
  if (config.type === "dir" || config.type === "kopia") return config.path ?? "";
  return [config.vgname, config.thinpool, config.pool, config.namespace].filter(Boolean).join("/");
}
