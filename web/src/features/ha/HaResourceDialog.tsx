import { Button, NativeSelect, Select, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { lazy, useState } from "react";

import {
  api,
  type Guest,
  type GuestConfig,
  guestLabel,
  guestPath,
  guestSid,
  isActive,
  isContainer,
  setOrDelete,
  useCan,
  useGet,
  useGuestConfig,
  useResources,
} from "@/api";
import type { Replication } from "@/api/wire";
import { driveKind, isOn, properties, storageOf, toConfig, volumeKeys } from "@/features/hardware/config";
import { t } from "@/i18n";
import { Advanced, followTask, FormDialog, guestChoices, Notice, notify, openDialog } from "@/ui";

import { ResourceFields, resourceParams, resourceValues } from "./ResourceFields";
import { requestedStates } from "./shared";

const ReplicationJobDialog = lazy(() => import("@/features/replication/ReplicationJobDialog"));

/** The disks that only the guest's node can read. A recovery needs neither CDs nor a cloud-init drive. */
function localDrives(config: GuestConfig, isLocal: (storage: string) => boolean) {
  const values = toConfig(config);
  return volumeKeys(values).flatMap((key) => {
    const { file = "", shared } = properties(values, key);
    const local = !isOn(shared) && (file.startsWith("/") || isLocal(storageOf(file)));
    return local && driveKind(values, key) === "disk" ? [{ key, storage: storageOf(file) || file }] : [];
  });
}

/** Explains how local disks are recovered. */
function DiskWarnings({ guest }: { guest: Guest }) {
  const can = useCan();
  const { storages } = useResources();
  const config = useGuestConfig(guest).data;
  const jobs = useGet<Replication[]>("/sauh/replication", undefined, { enabled: can("/", "Sys.Audit") }).data;
  if (!config) return null;
  const drives = localDrives(config, (name) => storages.some((one) => one.storage === name && !one.shared));
  const disks = drives.map((drive) => `${drive.key} (${drive.storage})`).join(", ");
  const own = jobs?.filter((job) => job.guest === guest.vmid && job.target !== guest.node) ?? [];
  const synchronous = own.some((job) => job.state.synchronous);
  const targets = own
    .filter(({ state }) => (state.synchronous ? state.synchronous.status === "in-sync" : state.sync))
    .map((job) => job.target);
  const choose = own.length === 0 && can("/vms", "VM.Replicate") && (
    <Button variant="default" onClick={() => openDialog(<ReplicationJobDialog guest={guest} />)}>
      {t("Choose the node")}
    </Button>
  );
  return (
    <>
      {disks && targets.length > 0 && (
        <Notice title={t("Recovery uses replicas")}>
          {synchronous
            ? t("After a node failure, the guest starts on {{nodes}} and loses no data, if the replica is in sync.", {
                nodes: targets.join(", "),
              })
            : t("After a node failure, the guest starts on {{nodes}} and loses the writes since the last sync.", {
                nodes: targets.join(", "),
              })}
        </Notice>
      )}
      {disks && jobs && targets.length === 0 && (
        <Notice title={t("Local disks need a replica")} action={choose}>
          {own.length > 0
            ? t("HA can recover the guest once {{disks}} has been replicated.", { disks })
            : t("Enabling HA replicates {{disks}} synchronously to another node while the guest runs.", { disks })}
        </Notice>
      )}
    </>
  );
}

/** The list of guests is a few seconds old, and HA would undo a start or a stop that it does not show yet. */
async function currentState(guest: Guest): Promise<string> {
  const { status } = await api.get<{ status: string }>(`${guestPath(guest)}/status/current`);
  return status === "stopped" ? "stopped" : "started";
}

/** Adds a guest to HA. Without a guest, the user chooses one. */
export default function HaResourceDialog({ guest: preselected }: { guest?: Guest }) {
  const { guests } = useResources();
  const [vmid, setVmid] = useState(preselected?.vmid);
  const guest = guests.find((one) => one.vmid === vmid) ?? preselected;
  const form = useForm({
    initialValues: resourceValues(),
    validate: {
      state: (state) =>
        !state && guest?.status === "unknown" ? t("The guest's node does not respond. Choose a state.") : null,
    },
  });
  const states = requestedStates();
  const current = guest && isActive(guest) ? "started" : "stopped";
  const { state } = form.values;
  return (
    <FormDialog
      title={preselected ? t("Enable HA for {{name}}", { name: guestLabel(preselected) }) : t("Add HA resource")}
      submitLabel={t("Enable HA")}
      form={form}
      disabled={!guest}
      onSubmit={async (values) => {
        if (!guest) return;
        const upid = await api.post<string | null>("/cluster/ha/resources", {
          ...setOrDelete(resourceParams(values), {}),
          sid: guestSid(guest),
          state: values.state || (await currentState(guest)),
        });
        const names = { name: guestLabel(guest) };
        notify(t("HA now manages {{name}}", names));
        if (upid) await followTask(t("First sync of {{name}}", names), Promise.resolve(upid));
      }}
    >
      {preselected ? (
        <Text size="sm">
          {t("If node {{node}} fails, HA recovers the guest on another node.", { node: preselected.node })}
        </Text>
      ) : (
        <Select
          data-autofocus
          label={t("Guest")}
          searchable
          limit={100}
          nothingFoundMessage={t("No guest outside HA matches.")}
          data={guestChoices(guests.filter((one) => one.vmid === vmid || (!one.template && !one.hastate)))}
          value={vmid === undefined ? null : String(vmid)}
          onChange={(value) => setVmid(value ? Number(value) : undefined)}
        />
      )}
      {guest && guest.status !== "unknown" && <DiskWarnings guest={guest} />}
      <NativeSelect
        data-autofocus={preselected ? true : undefined}
        label={t("Requested state")}
        description={guest && guest.status !== "unknown" && states[state || current]?.effect}
        data={[
          { value: "", label: t("Keep the current state") },
          ...Object.entries(states).map(([value, { label }]) => ({ value, label })),
        ]}
        {...form.getInputProps("state")}
      />
      {guest && isActive(guest) && (state === "stopped" || state === "disabled") && (
        <Notice tone="warn">{t("The guest is running, and will be shut down.")}</Notice>
      )}
      {guest?.status === "stopped" && state === "started" && (
        <Notice>{t("The guest is stopped, and will be started.")}</Notice>
      )}
      <Advanced>
        <ResourceFields form={form} container={guest !== undefined && isContainer(guest)} />
      </Advanced>
    </FormDialog>
  );
}
