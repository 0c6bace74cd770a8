// The options that a manual backup and a job have in common.
import { acceptsContent, type NodeStorage, useCan, useResources } from "@/api";
import { storageAcl } from "@/features/storage/storages";
import { t } from "@/i18n";

export const modeNames = (): Record<string, string> => ({
  snapshot: t("Snapshot"),
  suspend: t("Suspend"),
  stop: t("Stop"),
});

export function modeHint(mode: string): string {
  if (mode === "stop") return t("A running guest is shut down for a consistent state, and started again.");
  if (mode === "suspend") return t("A running guest is paused while its state is captured.");
  return t("A running guest keeps running. With a guest agent, its file systems are frozen briefly.");
}

export const compressionNames = (): Record<string, string> => ({ zstd: "Zstandard", gzip: "gzip", "0": t("None") });

export const defaultNotes = "{{guestname}}";

/** notes-template is one line, in which a backslash escapes line breaks and itself. */
export const toTemplate = (notes: string) => notes.trim().replaceAll("\\", "\\\\").replaceAll("\n", "\\n");

export const fromTemplate = (template = "") =>
  template.replace(/\\([\\n])/g, (_, next) => (next === "n" ? "\n" : next));

/** The storages to which the user may write backups, on one node or on any. Shared ones come first. */
export function useTargets(node?: string): NodeStorage[] {
  const can = useCan();
  const usable = useResources()
    .storages.filter((one) => (!node || one.node === node) && acceptsContent(one, "backup"))
    .filter(({ storage }) => can(storageAcl(storage), "Datastore.AllocateSpace"));
  return [...new Map(usable.map((one) => [one.storage, one])).values()].sort((a, b) => b.shared - a.shared);
}
