import { lazy, Suspense } from "react";

import {
  api,
  type Guest,
  guestLabel,
  guestPath,
  isActive,
  isContainer,
  type Params,
  useCan,
  useResources,
  waitTask,
} from "@/api";
import { t } from "@/i18n";
import { choices, followTask, formatBytes } from "@/ui";

import { useDiskStorages } from "./choices";
import {
  bootOrder,
  type Config,
  drives,
  driveSize,
  family,
  fileName,
  gib,
  read,
  sizeParameter,
  storageOf,
  write,
} from "./config";
import { busField, sizeField, slotOn, storageField } from "./driveFields";
import { Editor } from "./Editor";
import type { Field } from "./fields";
import { buses, cacheModes } from "./labels";

const MoveOffer = lazy(() => import("@/features/replication/MoveOffer"));

interface Props {
  guest: Guest;
}

function diskOptions(key: string, bus: string, config: Config): Field[] {
  const threaded = bus === "virtio" || (bus === "scsi" && config.scsihw === "virtio-scsi-single");
  const limit = { placeholder: t("No limit"), half: true, advanced: true };
  return [
    { id: `${key}:cache`, label: t("Cache"), options: choices(cacheModes()), fallback: "none" },
    {
      id: `${key}:discard`,
      label: t("Release the space of discarded blocks"),
      type: "check",
      write: (draft, on) => write(draft, `${key}:discard`, on === "1" ? "on" : ""),
    },
    {
      id: `${key}:iothread`,
      label: t("Use a separate I/O thread"),
      description: t("Sauh overrides this setting, because a defect in QEMU can hang the disk."),
      type: "check",
      hidden: !threaded,
    },
    { id: `${key}:ssd`, label: t("Report as an SSD"), type: "check", hidden: bus === "virtio" },
    { id: `${key}:backup`, label: t("Include in backups"), type: "check", fallback: "1" },
    { id: `${key}:replicate`, label: t("Include in replication"), type: "check", fallback: "1", advanced: true },
    { id: `${key}:ro`, label: t("Read-only"), type: "check", advanced: true, hidden: bus === "ide" || bus === "sata" },
    { id: `${key}:mbps_rd`, label: t("Read limit (MiB/s)"), type: "decimal", ...limit },
    { id: `${key}:mbps_wr`, label: t("Write limit (MiB/s)"), type: "decimal", ...limit },
    { id: `${key}:iops_rd`, label: t("Read limit (IOPS)"), type: "integer", ...limit },
    { id: `${key}:iops_wr`, label: t("Write limit (IOPS)"), type: "integer", ...limit },
  ];
}

/** Adds a new disk, or attaches an unused volume. */
export function AddDiskEditor({ guest, volume }: Props & { volume?: string }) {
  const storages = useDiskStorages(guest.node);
  return (
    <Editor
      guest={guest}
      title={volume ? t("Attach {{name}}", { name: fileName(volume) }) : t("Add disk")}
      submitLabel={volume ? t("Attach") : t("Add")}
      seed={{ disk: "discard=on" }}
      fields={(current, config) => {
        const defaultBus = family(drives(config, "disk")[0] ?? "virtio");
        const hidden = volume !== undefined;
        return [
          { ...sizeField("32"), hidden },
          { ...storageField(storages), half: true, hidden },
          busField(defaultBus, ...Object.keys(buses)),
          ...diskOptions("disk", current("bus") || defaultBus, config),
        ];
      }}
      finish={(draft, { bus, storage, size }) => {
        const slot = slotOn(draft, bus);
        // The server does not add disks to the boot order, so a guest could not boot from its first one.
        if (draft.boot && drives(draft, "disk").length === 0)
          draft.boot = `order=${[slot, ...bootOrder(draft)].join(";")}`;
        write(draft, "disk:file", volume ?? `${storage}:${Number(size)}`);
        [draft[slot], draft.disk] = [draft.disk, undefined];
      }}
    />
  );
}

export function DiskEditor({ guest, slot }: Props & { slot: string }) {
  return (
    <Editor
      guest={guest}
      title={t("Edit disk {{slot}}", { slot })}
      fields={(_, config) => diskOptions(slot, family(slot), config)}
    />
  );
}

export function ResizeEditor({ guest, slot }: Props & { slot: string }) {
  return (
    <Editor
      guest={guest}
      title={t("Resize disk {{slot}}", { slot })}
      submitLabel={t("Resize")}
      fields={(_, config) => {
        const bytes = driveSize(config, slot);
        const size = formatBytes(bytes);
        return [
          {
            id: "size",
            label: t("New size (GiB)"),
            description: isContainer(guest)
              ? t("The disk has {{size}}. Its file system grows with it.", { size })
              : t("The disk has {{size}}. Afterwards, extend the partition and file system in the guest.", { size }),
            type: "decimal",
            virtual: true,
            required: true,
            validate: (value) =>
              Number(value) * gib > (bytes ?? 0)
                ? undefined
                : t("A disk can only grow. Enter more than {{size}}.", { size }),
          },
        ];
      }}
      submit={(apiPath, { size }, { digest }) =>
        waitTask(api.put(`${apiPath}/resize`, { disk: slot, size: sizeParameter(Number(size)), digest }))
      }
    />
  );
}

/** Sends the request that moves a disk to another storage or guest. The container API uses different names. */
function move(guest: Guest, apiPath: string, slot: string, params: Params, targetSlot?: string): Promise<string> {
  const noun = isContainer(guest) ? "volume" : "disk";
  return api.post(`${apiPath}/move_${noun}`, { ...params, [noun]: slot, [`target-${noun}`]: targetSlot });
}

export function MoveEditor({ guest, slot }: Props & { slot: string }) {
  const storages = useDiskStorages(guest.node, guest.type);
  return (
    <Editor
      guest={guest}
      title={t("Move disk {{slot}}", { slot })}
      submitLabel={t("Move")}
      note={
        isContainer(guest) && isActive(guest) && !slot.startsWith("unused")
          ? t("The container must be stopped for this.")
          : undefined
      }
      fields={(_, config) => {
        const source = storageOf(read(config, `${slot}:file`));
        return [
          storageField(storages, (storages.find(({ value }) => value !== source) ?? storages[0])?.value),
          {
            id: "format",
            label: t("Format"),
            description: t("The disk is now on {{storage}}. To convert it there, choose another format.", {
              storage: source,
            }),
            options: choices({ "": t("Default"), raw: "raw", qcow2: "qcow2" }),
            virtual: true,
          },
          {
            id: "delete",
            label: t("Delete the original after the move"),
            description: t("Otherwise it remains as an unused disk."),
            type: "check",
            virtual: true,
          },
        ];
      }}
      submit={(apiPath, values, { digest }) =>
        followTask(
          `${t("Move disk {{slot}}", { slot })}: ${guestLabel(guest)}`,
          move(guest, apiPath, slot, { ...values, format: values.format || undefined, digest }),
        )
      }
    >
      <Suspense>{guest.hastate && !slot.startsWith("unused") && <MoveOffer guest={guest} />}</Suspense>
    </Editor>
  );
}

/** The key that a disk gets in another guest: the first free one of its kind. */
function keyLike(slot: string, target: Config): string {
  if (family(slot) in buses) return slotOn(target, family(slot));
  if (family(slot) !== "unused" && family(slot) !== "mp") return slot;
  let number = 0;
  while (target[`${family(slot)}${number}`]) number++;
  return `${family(slot)}${number}`;
}

export function ReassignEditor({ guest, slot }: Props & { slot: string }) {
  const can = useCan();
  const targets = useResources()
    .guests.filter((one) => one.node === guest.node && one.vmid !== guest.vmid && !one.template)
    .filter((one) => one.type === guest.type && can(`/vms/${one.vmid}`, "VM.Config.Disk"))
    .map((one) => ({ value: String(one.vmid), label: guestLabel(one) }));
  return (
    <Editor
      guest={guest}
      title={t("Reassign disk {{slot}}", { slot })}
      submitLabel={t("Reassign")}
      fields={() => [
        {
          id: "target-vmid",
          label: t("New owner"),
          description:
            targets.length === 0
              ? t("This node has no other guest whose disks you may change.")
              : t("The current owner must be stopped, unless the disk is unused."),
          options: targets,
          fallback: targets[0]?.value,
          virtual: true,
          required: true,
        },
      ]}
      submit={async (apiPath, values, { digest }) => {
        const target = await api.get<Config>(`${guestPath({ ...guest, vmid: Number(values["target-vmid"]) })}/config`);
        await waitTask(move(guest, apiPath, slot, { ...values, digest }, keyLike(slot, target)));
      }}
    />
  );
}
