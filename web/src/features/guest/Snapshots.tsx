import { Button, Checkbox, Group, Text, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconCamera, IconCornerDownRight, IconHistory, IconPencil, IconTrash } from "@tabler/icons-react";

import {
  api,
  type Guest,
  guestAcl,
  guestLabel,
  guestPath,
  isActive,
  isContainer,
  path,
  useCan,
  useFeature,
} from "@/api";
import { t } from "@/i18n";
import {
  type Action,
  type Column,
  confirm,
  DataTable,
  Empty,
  followTask,
  formatTime,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  required,
  Status,
  yesNo,
} from "@/ui";

import { type Snapshot, snapshotTree, useSnapshots } from "./snapshotTree";

const snapshotPath = (guest: Guest, name: string) => guestPath(guest) + path`/snapshot/${name}`;

function TakeDialog({ guest }: { guest: Guest }) {
  const hasMemory = isActive(guest) && !isContainer(guest);
  const form = useForm({
    initialValues: { snapname: "", description: "", vmstate: hasMemory },
    validate: { snapname: required },
  });
  return (
    <FormDialog
      title={t("Take a snapshot of {{name}}", { name: guestLabel(guest) })}
      submitLabel={t("Take snapshot")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" || /snapshot name/.test(error.message) ? "snapname" : undefined)}
      onSubmit={(values) =>
        followTask(
          `${t("Take snapshot")}: ${guestLabel(guest)}`,
          api.post(`${guestPath(guest)}/snapshot`, { ...values, vmstate: values.vmstate || undefined }),
        )
      }
    >
      <TextInput
        data-autofocus
        label={t("Name")}
        description={t("Letters, digits, hyphens and underscores, starting with a letter.")}
        {...form.getInputProps("snapname")}
      />
      <Textarea label={t("Description")} autosize minRows={2} {...form.getInputProps("description")} />
      {hasMemory && (
        <Checkbox
          label={t("Include memory")}
          description={t("After a rollback, the guest continues where it was instead of booting.")}
          {...form.getInputProps("vmstate", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}

function DescribeDialog({ guest, snapshot }: { guest: Guest; snapshot: Snapshot }) {
  const form = useForm({ initialValues: { description: snapshot.description?.trimEnd() ?? "" } });
  return (
    <FormDialog
      title={t("Edit snapshot {{name}}", { name: snapshot.name })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => api.put(`${snapshotPath(guest, snapshot.name)}/config`, values)}
    >
      <Textarea data-autofocus label={t("Description")} autosize minRows={3} {...form.getInputProps("description")} />
    </FormDialog>
  );
}

function RollBackDialog({ guest, snapshot }: { guest: Guest; snapshot: Snapshot }) {
  const can = useCan();
  const mayStart = !snapshot.vmstate && can(guestAcl(guest), "VM.PowerMgmt");
  const form = useForm({ initialValues: { start: mayStart && isActive(guest) } });
  const name = guestLabel(guest);
  return (
    <FormDialog
      title={t("Roll back {{name}} to {{snapshot}}?", { name, snapshot: snapshot.name })}
      submitLabel={t("Roll back")}
      danger
      form={form}
      onSubmit={(values) =>
        followTask(`${t("Roll back")}: ${name}`, api.post(`${snapshotPath(guest, snapshot.name)}/rollback`, values))
      }
    >
      <Text size="sm">
        {t("All changes to the guest's disks and configuration since {{time}} are lost.", {
          time: formatTime(snapshot.snaptime),
        })}
      </Text>
      {mayStart && (
        <Checkbox label={t("Start the guest afterwards")} {...form.getInputProps("start", { type: "checkbox" })} />
      )}
    </FormDialog>
  );
}

export default function Snapshots({ guest }: { guest: Guest }) {
  const query = useSnapshots(guest);
  const supported = useFeature(guest, "snapshot").data?.hasFeature !== 0;
  const can = useCan();
  const mayEdit = can(guestAcl(guest), "VM.Snapshot");

  const actions = (snapshot: Snapshot): Action[] => [
    {
      label: t("Roll back"),
      icon: IconHistory,
      hidden: !can(guestAcl(guest), "VM.Snapshot", "VM.Snapshot.Rollback"),
      onClick: () => openDialog(<RollBackDialog guest={guest} snapshot={snapshot} />),
    },
    {
      label: t("Edit"),
      icon: IconPencil,
      hidden: !mayEdit,
      onClick: () => openDialog(<DescribeDialog guest={guest} snapshot={snapshot} />),
    },
    {
      label: t("Delete"),
      icon: IconTrash,
      danger: true,
      hidden: !mayEdit,
      onClick: () =>
        confirm({
          title: t("Delete snapshot {{name}}?", { name: snapshot.name }),
          message: t("You can no longer roll back {{name}} to this snapshot. Its current state does not change.", {
            name: guestLabel(guest),
          }),
          submitLabel: t("Delete"),
          danger: true,
          onConfirm: () =>
            followTask(`${t("Delete snapshot")}: ${snapshot.name}`, api.delete(snapshotPath(guest, snapshot.name))),
        }),
    },
  ];
  const take = mayEdit && supported && (
    <Button leftSection={<IconCamera size={15} aria-hidden />} onClick={() => openDialog(<TakeDialog guest={guest} />)}>
      {t("Take snapshot")}
    </Button>
  );
  const isCurrent = ({ name }: Snapshot) => name === "current";
  const memoryColumn: Column<Snapshot> = {
    title: t("Memory"),
    render: (snapshot) => !isCurrent(snapshot) && yesNo(snapshot.vmstate),
    wide: true,
  };
  return (
    <Panel title={t("Snapshots")} actions={take} flush>
      <Loaded query={query}>
        {(snapshots) => (
          <DataTable
            label={t("Snapshots")}
            rows={snapshots.length > 1 ? snapshotTree(snapshots) : []}
            rowKey={({ name }) => name}
            actions={(snapshot) => (isCurrent(snapshot) ? [] : actions(snapshot))}
            empty={
              <Empty icon={IconCamera} title={t("No snapshots")}>
                {supported
                  ? t("A snapshot saves the guest's disks and configuration, so that you can return to them.")
                  : t(
                      "A disk of this guest does not support snapshots. Move it to ZFS, Ceph or LVM-thin, or convert it to qcow2.",
                    )}
              </Empty>
            }
            columns={[
              {
                title: t("Name"),
                render: (snapshot) => (
                  <Group gap={8} pl={Math.max(snapshot.depth - 1, 0) * 20} wrap="nowrap">
                    {snapshot.depth > 0 && <IconCornerDownRight size={14} aria-hidden />}
                    {isCurrent(snapshot) ? <Status tone="info">{t("Current state")}</Status> : snapshot.name}
                    {snapshot.snapstate && <Status tone="warn">{t("Unfinished")}</Status>}
                  </Group>
                ),
              },
              { title: t("Created"), render: (snapshot) => !isCurrent(snapshot) && formatTime(snapshot.snaptime) },
              ...(isContainer(guest) ? [] : [memoryColumn]),
              {
                title: t("Description"),
                render: (snapshot) => !isCurrent(snapshot) && snapshot.description,
                wide: true,
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
