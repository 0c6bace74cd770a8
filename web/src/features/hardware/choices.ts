import { useQueries } from "@tanstack/react-query";

import { acceptsContent, api, byName, type Guest, type NodeStorage, path, useCan, useGet, useResources } from "@/api";
import { t } from "@/i18n";
import { type Choice, formatBytes, plainChoices } from "@/ui";

import { fileName, storageOf } from "./config";

const freeBytes = (storage: NodeStorage) => storage.avail ?? (storage.maxdisk ?? 0) - (storage.disk ?? 0);

/** The content type that a storage needs to hold the disks of a guest. */
export const diskContent = (type: Guest["type"]) => (type === "lxc" ? "rootdir" : "images");

/** The storages of a node on which the user may create disks: shared ones first, then by free space. */
export function useDiskStorages(node: string, type: Guest["type"] = "qemu"): (Choice & { shared: boolean })[] {
  const can = useCan();
  return useResources()
    .storages.filter((one) => one.node === node && acceptsContent(one, diskContent(type)))
    .filter((one) => can(`/storage/${one.storage}`, "Datastore.AllocateSpace"))
    .sort((a, b) => b.shared - a.shared || freeBytes(b) - freeBytes(a))
    .map((one) => ({
      value: one.storage,
      label: t("{{storage}} ({{size}} free)", { storage: one.storage, size: formatBytes(freeBytes(one)) }),
      shared: one.shared === 1,
    }));
}

export function useBridges(node: string) {
  const options = { poll: false, live: false, enabled: node !== "" } as const;
  const query = useGet<{ iface: string; active?: number }[]>(
    path`/nodes/${node}/network`,
    { type: "any_bridge" },
    options,
  );
  // A bridge that is only staged is not active.
  const active = query.data?.filter((bridge) => bridge.active) ?? [];
  const bridges = plainChoices(active.map(({ iface }) => iface).sort(byName));
  return { bridges, loading: query.isLoading, error: query.error };
}

export interface StoredFile extends Choice {
  /** The nodes that can read the file. */
  nodes: string[];
}

/** The files of one content type on one node, or on all nodes. A shared storage is read once. */
export function useFiles(content: "iso" | "import" | "snippets" | "vztmpl", node?: string) {
  const storages = useResources().storages.filter(
    (one) => acceptsContent(one, content) && (!node || one.node === node),
  );
  const sameAs = (one: NodeStorage) => (one.shared ? storages.filter((other) => other.storage === one.storage) : [one]);
  const sources = storages.filter((one) => sameAs(one)[0] === one);
  const queries = useQueries({
    queries: sources.map((one) => {
      const apiPath = path`/nodes/${one.node}/storage/${one.storage}/content`;
      return {
        queryKey: [apiPath, { content }],
        queryFn: () => api.get<{ volid: string }[]>(apiPath, { content }),
        refetchInterval: 10_000,
      };
    }),
  });
  const files = new Map<string, StoredFile>();
  for (const [index, source] of sources.entries()) {
    for (const { volid } of queries[index]?.data ?? []) {
      if (volid.toLowerCase().endsWith(".ovf")) continue; // a descriptor is imported from its storage, not as a disk
      const nodes = [...(files.get(volid)?.nodes ?? []), ...sameAs(source).map((one) => one.node)];
      files.set(volid, { value: volid, label: `${fileName(volid)} (${storageOf(volid)})`, nodes });
    }
  }
  return {
    files: [...files.values()].sort((a, b) => byName(a.label, b.label)),
    storages,
    loading: queries.some((query) => !query.isFetched),
    error: queries.find((query) => query.error)?.error ?? undefined,
  };
}

/** The server validates the keys. This check keeps a private key from leaving the browser. */
export function checkSshKeys(text: string): string | undefined {
  if (/BEGIN[A-Z\d ]*PRIVATE KEY|PuTTY-User-Key-File/.test(text))
    return t("This is a private key. Keep it secret, and enter the public key (the .pub file) instead.");
  const lines = text.split("\n").filter((line) => !/^\s*(#|$)/.test(line));
  if (lines.every((line) => /(^|\s)(ssh|ecdsa|sk)-\S+\s+AAAA\S+/.test(line))) return undefined;
  return t("Enter one public key per line, such as the content of ~/.ssh/id_ed25519.pub.");
}
