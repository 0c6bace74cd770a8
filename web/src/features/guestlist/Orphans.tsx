import { Checkbox, NativeSelect, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconRestore, IconTrash } from "@tabler/icons-react";

import { api, path, useCan, useGet, useIsRoot, useOnlineNodes, waitTask } from "@/api";
import type { OrphanedGuest } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, DataTable, formatTime, FormDialog, notify, noValue, openDialog, Paged, Panel } from "@/ui";

const label = ({ vmid, name }: OrphanedGuest) => (name ? `${vmid} (${name})` : String(vmid));
const listed = (names: string[] | null) => (names?.length ? names.join(", ") : noValue);

function RestoreDialog({ guest }: { guest: OrphanedGuest }) {
  const online = useOnlineNodes();
  const best = [guest.node, ...(guest.replicas ?? []), ...online].find((node) => online.includes(node));
  const form = useForm({ initialValues: { target: best ?? "", "accept-loss": false, "node-is-off": false } });
  const check = (field: string) => form.getInputProps(field, { type: "checkbox" });
  return (
    <FormDialog
      title={t("Restore {{name}}", { name: label(guest) })}
      submitLabel={t("Restore")}
      form={form}
      onSubmit={async ({ target, ...options }) => {
        await waitTask(api.post(path`/sauh/nodes/${target}/orphans/${guest.vmid}/restore`, options));
        notify(t("Restored {{name}} on {{node}}", { name: label(guest), node: target }));
      }}
    >
      <Text size="sm">{t("The guest uses the disks that the node has. It stays stopped, unless HA starts it.")}</Text>
      <NativeSelect data-autofocus label={t("Node")} data={online} {...form.getInputProps("target")} />
      {!guest.stopped && (
        <Checkbox
          label={t("The removed machine {{node}} is powered off or reinstalled", { node: guest.node })}
          description={t(
            "Required for shared disks and replicas. If the guest still runs there, its data is corrupted.",
          )}
          {...check("node-is-off")}
        />
      )}
      <Checkbox
        label={t("Accept the loss of data")}
        description={t("Use replicas, and remove missing disks from the configuration.")}
        {...check("accept-loss")}
      />
    </FormDialog>
  );
}

const discard = (guest: OrphanedGuest) =>
  confirm({
    title: t("Discard {{name}}?", { name: label(guest) }),
    message: t("Its configuration and settings are deleted, and its ID becomes free. Its disks and replicas remain."),
    submitLabel: t("Discard"),
    danger: true,
    typeName: String(guest.vmid),
    onConfirm: () => api.delete(path`/sauh/orphans/${guest.vmid}`),
  });

/** The guests of removed nodes. It renders nothing if there are none. */
export function Orphans() {
  const enabled = useCan()("/", "Sys.Audit");
  const hidden = !useIsRoot();
  const all = useGet<OrphanedGuest[]>("/sauh/orphans", undefined, { enabled }).data ?? [];
  if (all.length === 0) return null;
  const actions = (guest: OrphanedGuest) => [
    { label: t("Restore"), icon: IconRestore, hidden, onClick: () => openDialog(<RestoreDialog guest={guest} />) },
    { label: t("Discard"), icon: IconTrash, danger: true, hidden, onClick: () => discard(guest) },
  ];
  return (
    <Panel
      title={t("Orphaned guests")}
      description={t("Their node was removed from the cluster. root@pam can restore them on another node.")}
      flush
    >
      <Paged rows={all}>
        {(rows) => (
          <DataTable
            label={t("Orphaned guests")}
            rows={rows}
            rowKey={({ vmid }) => String(vmid)}
            rowName={label}
            actions={actions}
            empty={null}
            columns={[
              { title: t("Guest"), render: label },
              { title: t("Removed node"), render: ({ node }) => node },
              { title: t("Time"), render: ({ at }) => formatTime(at), wide: true },
              { title: t("Local disks"), render: ({ local_disks }) => listed(local_disks), wide: true },
              { title: t("Shared disks"), render: ({ shared_disks }) => listed(shared_disks), wide: true },
              { title: t("Replicas on"), render: ({ replicas }) => listed(replicas), wide: true },
            ]}
          />
        )}
      </Paged>
    </Panel>
  );
}
