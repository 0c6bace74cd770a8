import { useQueries } from "@tanstack/react-query";

import {
  acceptsContent,
  api,
  type Can,
  guestAcl,
  type NodeStorage,
  path,
  queryClient,
  type Task,
  useCan,
  useResources,
} from "@/api";
import { type Place, placePath, storageAcl } from "@/features/storage/storages";
import { t } from "@/i18n";
import { formatTime } from "@/ui";

export interface Verification {
  state: string;
  /** Set if the backup was also started. */
  boot?: string;
  time?: number;
  upid?: string;
}

/** A backup as a storage lists it. */
export interface Entry {
  volid: string;
  format: string;
  /** A VM, a container, or the cluster's configuration. */
  subtype?: "qemu" | "lxc" | "config";
  vmid?: number;
  size: number;
  ctime?: number;
  notes?: string;
  protected?: 0 | 1;
  encrypted?: string;
  verification?: Verification;
  /** The backup's guest was destroyed, or is in another cluster. The guest that has the ID now is unrelated. */
  former?: 1;
  /** Several guests have had this ID, and it is unknown which one the backup belongs to. */
  unassigned?: 1;
}

/** A storage, and the node that reads it. */
export interface Source extends Place {
  shared: boolean;
}

export type Backup = Entry & Source;

export const backupPath = (backup: Backup) => placePath(backup) + path`/content/${backup.volid}`;

export const sourceName = ({ storage, node, shared }: Source) => (shared ? storage : `${storage} (${node})`);

export function subjectName({ subtype, vmid }: Pick<Entry, "subtype" | "vmid">): string {
  if (subtype === "config") return t("Cluster configuration");
  return `${subtype === "lxc" ? "CT" : "VM"} ${vmid ?? ""}`.trim();
}

/** "VM 100, Jan 2, 2026, 03:04:05", for titles and messages. */
export function backupName(backup: Entry): string {
  return backup.ctime ? `${subjectName(backup)}, ${formatTime(backup.ctime)}` : backup.volid.replace(/^.*\//, "");
}

/** The label for a backup's size. Backups in a repository share their data, so they have no individual stored size. */
export function sizeKind({ format, subtype }: Entry): string {
  if (!format.startsWith("kopia-")) return t("Stored size");
  return subtype === "config" ? t("Original size") : t("Disk size");
}

/** Whether a verification task reads this backup. Local storages of two nodes can have the same volume ID. */
export const verifies = (task: Task, backup: Backup) =>
  task.subject === backup.volid && (backup.shared || task.node === backup.node);

export const newestFirst = (a: Entry, b: Entry) => (b.ctime ?? 0) - (a.ctime ?? 0);

/** Whether the user may read, change and delete a guest's backups on a storage; without a vmid, all backups there. */
export function mayUse(can: Can, storage: string, vmid?: number): boolean {
  const acl = storageAcl(storage);
  if (can(acl, "Datastore.Allocate")) return true;
  return Boolean(vmid && can(acl, "Datastore.AllocateSpace") && can(guestAcl({ vmid }), "VM.Backup"));
}

/** All backup locations. A shared storage appears once, on the preferred node if that node can read it. */
export function sourcesOf(storages: NodeStorage[], preferred: string): Source[] {
  const sources = new Map<string, Source>();
  for (const { storage, node, shared } of storages.filter((one) => acceptsContent(one, "backup"))) {
    const key = shared ? storage : `${storage}/${node}`;
    if (!sources.has(key) || node === preferred) sources.set(key, { storage, node, shared: shared === 1 });
  }
  return [...sources.values()];
}

/** The backups of a guest on all storages, including the local ones of the nodes on which it ran before. */
export function useGuestBackups(vmid: number, node: string) {
  const can = useCan();
  const sources = sourcesOf(useResources().storages, node).filter(({ storage }) =>
    can(storageAcl(storage), "Datastore.Audit", "Datastore.AllocateSpace"),
  );
  const queries = useQueries({
    queries: sources.map((source) => {
      const [apiPath, params] = [`${placePath(source)}/content`, { content: "backup", vmid }];
      const queryKey = [apiPath, params];
      // In a large cluster, querying every node after each event would use up the browser's connections.
      const live = source.node === node || Boolean(queryClient.getQueryData<Entry[]>(queryKey)?.length);
      return { queryKey, queryFn: () => api.get<Entry[]>(apiPath, params), refetchInterval: 30_000, meta: { live } };
    }),
  });
  const results = sources.map((source, index) => ({ source, query: queries[index] }));
  return {
    backups: results
      .flatMap(({ source, query }) => query?.data?.map((entry): Backup => ({ ...entry, ...source })) ?? [])
      .filter(({ former }) => !former)
      .sort(newestFirst),
    failures: results.flatMap(({ source, query }) => (query?.error ? [{ source, error: query.error }] : [])),
    loading: queries.some((query) => !query.isFetched),
  };
}
