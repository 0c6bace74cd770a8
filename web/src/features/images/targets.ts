import { type NodeStorage, splitList, useCan, useResources } from "@/api";
import { t } from "@/i18n";

export interface Target extends NodeStorage {
  value: string;
  label: string;
}

export const contentOf = (kind: string) => (kind === "lxc" ? "vztmpl" : "import");

/** Where the user may save an image of a kind: each shared storage once, and then the local ones on each node. */
export function useTargets(kind: string, mayUseNode: (node: string) => boolean = () => true): Target[] {
  const can = useCan();
  const usable = useResources().storages.filter(
    ({ storage, node, status, content }) =>
      status === "available" &&
      splitList(content).includes(contentOf(kind)) &&
      can(`/storage/${storage}`, "Datastore.AllocateTemplate") &&
      mayUseNode(node),
  );
  return usable
    .filter((one) => !one.shared || usable.find(({ storage }) => storage === one.storage) === one)
    .toSorted((a, b) => b.shared - a.shared)
    .map((one) => ({
      ...one,
      value: `${one.node}/${one.storage}`,
      label: one.shared ? one.storage : `${one.storage} (${one.node})`,
    }));
}

export function noTarget(kind: string): string {
  return t("This requires Datastore.AllocateTemplate on a storage that allows the content type {{content}}.", {
    content: contentOf(kind),
  });
}
