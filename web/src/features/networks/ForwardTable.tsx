import { IconArrowForward, IconTrash } from "@tabler/icons-react";

import { api, path, useCan } from "@/api";
import type { PortForward } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, DataTable, Empty, GuestLink } from "@/ui";

import { ownBase } from "./data";

const nameOf = ({ protocol, port }: PortForward) => `${protocol}/${port}`;

const endpoint = ({ address, port }: PortForward) => `${address.includes(":") ? `[${address}]` : address}:${port}`;

const confirmRemoval = (forward: PortForward) =>
  confirm({
    title: t("Remove the forward of {{port}}?", { port: nameOf(forward) }),
    message: t("New connections no longer reach the guest. Open ones continue."),
    submitLabel: t("Remove"),
    danger: true,
    onConfirm: () => api.delete(ownBase + path`/forwards/${forward.protocol}/${forward.port}`),
  });

/** hint is shown while the list is empty. */
export function ForwardTable({ forwards, hint }: { forwards: PortForward[]; hint: string }) {
  const can = useCan();
  return (
    <DataTable
      label={t("Port forwards")}
      rows={forwards}
      rowKey={nameOf}
      actions={(forward) => [
        {
          label: t("Remove"),
          icon: IconTrash,
          danger: true,
          hidden: !can(`/vms/${forward.vmid}`, "VM.Config.Network"),
          onClick: () => confirmRemoval(forward),
        },
      ]}
      empty={
        <Empty icon={IconArrowForward} title={t("No port forwards")}>
          {hint}
        </Empty>
      }
      columns={[
        { title: t("Connect to"), render: endpoint },
        { title: t("Guest port"), render: (forward) => `${forward.protocol}/${forward["guest-port"]}` },
        { title: t("Guest"), render: ({ vmid }) => <GuestLink vmid={vmid} tab="forwards" />, wide: true },
        { title: t("Allowed clients"), render: ({ source }) => source ?? t("All"), wide: true },
      ]}
    />
  );
}
