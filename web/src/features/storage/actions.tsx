import { IconPencil, IconPlayerPause, IconPlayerPlay, IconTrash } from "@tabler/icons-react";

import { api, path, useCan } from "@/api";
import { t } from "@/i18n";
import { type Action, confirm, openDialog, run } from "@/ui";

import { StorageDialog } from "./StorageDialog";
import { locationOf, type StorageConfig } from "./storages";

export function useMayConfigure(): boolean {
  return useCan()("/storage", "Datastore.Allocate");
}

export function useStorageActions(onRemoved?: () => void): (config: StorageConfig) => Action[] {
  const allowed = useMayConfigure();
  return (config) => {
    if (!allowed) return [];
    const name = config.storage;
    const apiPath = path`/storage/${name}`;
    const enable: Action = {
      label: t("Enable"),
      icon: IconPlayerPlay,
      onClick: () => run(`${t("Enable")}: ${name}`, api.put(apiPath, { delete: "disable" })),
    };
    const disable: Action = {
      label: t("Disable"),
      icon: IconPlayerPause,
      onClick: () =>
        confirm({
          title: t("Disable storage {{name}}?", { name }),
          message: t("No node uses the storage until you enable it again. It must not hold the disks of any guest."),
          submitLabel: t("Disable"),
          onConfirm: () => api.put(apiPath, { disable: true }),
        }),
    };
    const remove = () =>
      confirm({
        title: t("Remove storage {{name}}?", { name }),
        message: t("This removes the storage's configuration and permissions. The data in {{location}} stays.", {
          location: locationOf(config) || name,
        }),
        submitLabel: t("Remove"),
        danger: true,
        onConfirm: () => api.delete(apiPath).then(onRemoved),
      });
    return [
      { label: t("Edit"), icon: IconPencil, onClick: () => openDialog(<StorageDialog config={config} />) },
      config.disable ? enable : disable,
      { label: t("Remove"), icon: IconTrash, danger: true, onClick: remove },
    ];
  };
}
