import { IconArchive } from "@tabler/icons-react";

import { useCan } from "@/api";
import { t } from "@/i18n";
import { Empty, TextLink } from "@/ui";

/** Explains how to add a backup storage. */
export function NoStorage() {
  const mayAdd = useCan()("/storage", "Datastore.Allocate");
  return (
    <Empty
      icon={IconArchive}
      title={t("No storage accepts backups")}
      action={mayAdd && <TextLink to="/storage">{t("Go to the storages")}</TextLink>}
    >
      {mayAdd
        ? t(
            "Add a Kopia repository for incremental, encrypted backups. For archives that Proxmox VE can read, add Backups to the content of a directory or NFS storage.",
          )
        : t("Ask an administrator for access to a storage for backups.")}
    </Empty>
  );
}
