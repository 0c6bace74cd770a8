import { useQueries } from "@tanstack/react-query";

import { api, byName, type NodeStorage, path, useCan, useGet, useResources } from "@/api";
import { t } from "@/i18n";
import { formatBytes } from "@/ui";

import { fileName, storageOf } from "./config";

export interface Choice {
  value: string;
  label: string;
}

/** Choices from labels by value. */
export function choices(labels: Record<string, string>): Choice[] {
  return Object.entries(labels).map(([value, label]) => ({ value, label }));
}

export function plainChoices(values: string[]): Choice[] {
  return values.map((value) => ({ value, label: value }));
}

/** Adds a value that is set but not offered, so that a list does not show another one in its place. */
export function including(list: Choice[], value: string): Choice[] {
  return list.some((choice) => choice.value === value) ? list : [{ value, label: value }, ...list];
}

export function osTypes(): Record<string, string> {
  return {
    l26: "Linux",
    win11: "Windows 11, 2022, 2025",
    win10: "Windows 10, 2016, 2019",
    win8: "Windows 8, 2012",
    win7: "Windows 7, 2008 R2",
    w2k8: "Windows 2008",
    wvista: "Windows Vista",
    w2k3: "Windows 2003",
    wxp: "Windows XP",
    w2k: "Windows 2000",
    l24: "Linux 2.4",
    solaris: "Solaris",
    other: t("Other"),
  };
}

export const firmwares = { seabios: "BIOS (SeaBIOS)", ovmf: "UEFI (OVMF)" };
export const buses = { virtio: "VirtIO Block", scsi: "SCSI", sata: "SATA", ide: "IDE" };
export const nicModels = {
  virtio: "VirtIO",
  e1000: "Intel E1000",
  e1000e: "Intel E1000E",
  rtl8139: "Realtek RTL8139",
  vmxnet3: "VMware vmxnet3",
};

export function labelOf(labels: Record<string, string>, value: string): string {
  return labels[value] ?? value;
}

export function holds(storage: NodeStorage, content: string): boolean {
  return storage.status === "available" && storage.content.split(",").includes(content);
}

const freeBytes = (storage: NodeStorage) => (storage.maxdisk ?? 0) - (storage.disk ?? 0);

/** The storages of a node on which the user may create disks: shared ones first, then by free space. */
export function useDiskStorages(node: string): (Choice & { shared: boolean })[] {
  const can = useCan();
  return useResources()
    .storages.filter((one) => one.node === node && holds(one, "images"))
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
  const query = useGet<{ iface: string }[]>(path`/nodes/${node}/network`, { type: "any_bridge" }, options);
  const bridges = plainChoices(query.data?.map(({ iface }) => iface).sort(byName) ?? []);
  return { bridges, loading: query.isLoading, error: query.error };
}

export interface StoredFile extends Choice {
  /** The nodes that can read the file. */
  nodes: string[];
}

/** The ISO images, import images or snippets of one node, or of all nodes. A shared storage is read once. */
export function useFiles(content: "iso" | "import" | "snippets", node?: string) {
  const storages = useResources().storages.filter((one) => holds(one, content) && (!node || one.node === node));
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

/** The server accepts any text as an SSH key, and the mistake would show only at the first login. */
export function checkSshKeys(text: string): string | undefined {
  const lines = text.split("\n").filter((line) => !/^\s*(#|$)/.test(line));
  if (lines.every((line) => /(^|\s)(ssh|ecdsa|sk)-\S+\s+AAAA\S+/.test(line))) return undefined;
  return t("Enter one public key per line, such as the content of ~/.ssh/id_ed25519.pub.");
}
