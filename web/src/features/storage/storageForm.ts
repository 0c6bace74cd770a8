import type { UseFormReturnType } from "@mantine/form";

import { type Params, setOrDelete, splitList } from "@/api";
import { retentionRules } from "@/features/backup/retention";

import { contentTypes, type StorageConfig } from "./storages";

/** The Ceph user that stands for each node's own key in a Ceph cluster that Sauh manages. */
export const nodeKeysUser = "sauh.nodes";

export function formValues(config?: StorageConfig) {
  return {
    storage: config?.storage ?? "",
    type: config?.type ?? "zfspool",
    content: splitList(config?.content ?? "images,rootdir").filter((content) => content !== "none"),
    nodes: splitList(config?.nodes),
    "late-writes": config?.["late-writes"] ?? "",
    path: config?.path ?? "",
    shared: config?.shared === 1,
    is_mountpoint: config?.is_mountpoint ?? "",
    format: config?.format ?? "",
    preallocation: config?.preallocation ?? "",
    server: config?.server ?? "",
    export: config?.export ?? "",
    options: config?.options ?? "",
    client: config?.client ?? "",
    pool: config?.pool ?? "",
    blocksize: config?.blocksize ?? "",
    sparse: config ? config.sparse === 1 : true,
    vgname: config?.vgname ?? "",
    thinpool: config?.thinpool ?? "",
    saferemove: config ? config.saferemove === 1 : true,
    namespace: config?.namespace ?? "",
    monhost: config?.monhost ?? "",
    username: config ? (config.username ?? "") : nodeKeysUser,
    "prune-backups": retentionRules(config?.["prune-backups"]),
    backend: config?.backend ?? "dir",
    endpoint: config?.endpoint ?? "",
    bucket: config?.bucket ?? "",
    prefix: config?.prefix ?? "",
    region: config?.region ?? "",
    "access-key": config?.["access-key"] ?? "",
    tls: config?.tls !== 0,
    "ca-cert": config?.["ca-cert"] ?? "",
    port: (config?.port ?? "") as number | string,
    // The API parameter is username, but the form field of that name defaults to a Ceph user.
    sshUser: config?.username ?? "",
    "host-key": config?.["host-key"] ?? "",
    password: "",
    "new-password": "",
    passwordAgain: "",
    "secret-key": "",
    "ssh-key": "",
    "ssh-password": "",
  };
}

export type Values = ReturnType<typeof formValues>;
export type StorageForm = UseFormReturnType<Values>;

const fieldsByType: Record<string, { required: (keyof Values)[]; optional: (keyof Values)[] }> = {
  dir: { required: ["path"], optional: ["shared", "is_mountpoint", "late-writes", "format", "preallocation"] },
  nfs: { required: ["server", "export"], optional: ["options", "client", "format", "preallocation"] },
  zfspool: { required: ["pool"], optional: ["blocksize", "sparse"] },
  lvm: { required: ["vgname"], optional: ["saferemove"] },
  lvmthin: { required: ["vgname", "thinpool"], optional: [] },
  rbd: { required: ["pool"], optional: ["namespace", "monhost", "username"] },
  "kopia/dir": { required: ["backend", "path", "password"], optional: ["shared"] },
  "kopia/s3": {
    required: ["backend", "endpoint", "bucket", "access-key", "secret-key", "password"],
    optional: ["prefix", "region", "ca-cert"],
  },
  "kopia/sftp": {
    required: ["backend", "server", "sshUser", "path", "password"],
    optional: ["port", "host-key", "ssh-key", "ssh-password"],
  },
};

const kindOf = ({ type, backend }: Values) => (type === "kopia" ? `${type}/${backend}` : type);

export const requiredFields = (values: Values) => fieldsByType[kindOf(values)]?.required ?? [];

export const holdsBackups = ({ type, content }: Values) =>
  type === "kopia" || (contentTypes(type).includes("backup") && content.includes("backup"));

/** The options of the chosen type. "" means that an option is not set. */
function options(values: Values): Record<string, string> {
  const { required = [], optional = [] } = fieldsByType[kindOf(values)] ?? {};
  const text = (name: keyof Values) => {
    const value = values[name];
    if (typeof value === "boolean") return value ? "1" : "";
    return name.endsWith("password") ? String(value) : String(value).trim();
  };
  return {
    ...Object.fromEntries(
      [...required, ...optional].map((name) => [name === "sshUser" ? "username" : name, text(name)]),
    ),
    ...(values.type === "dir" && !values.shared && { "late-writes": "" }),
    ...(kindOf(values) === "kopia/s3" && (values.tls ? { tls: "" } : { tls: "0", "ca-cert": "" })),
    ...(holdsBackups(values) && { "prune-backups": values["prune-backups"] }),
    content: values.type === "kopia" ? "backup" : values.content.toSorted().join(",") || "none",
    nodes: values.nodes.toSorted().join(","),
  };
}

export function createParams(values: Values): Params {
  const content = values.content.filter((one) => contentTypes(values.type).includes(one));
  const all = options({ ...values, content });
  return { storage: values.storage.trim(), type: values.type, ...setOrDelete(all, {}) };
}

/** Sends only changes, because some options are reserved for root or for storages without disks. */
export function updateParams(config: StorageConfig, values: Values): Params {
  const before = options(formValues(config));
  const changed = Object.entries(options(values)).filter(([name, value]) => value !== (before[name] ?? ""));
  if (values["new-password"]) changed.push(["new-password", values["new-password"]]);
  return { ...setOrDelete(Object.fromEntries(changed)), digest: config.digest };
}
