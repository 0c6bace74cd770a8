import { type Guest, splitList } from "@/api";
import { t } from "@/i18n";
import { errorText } from "@/ui";

import { addressFields } from "../addresses";
import { useBridges, useDiskStorages } from "../choices";
import { type Config, fileName, freeSlot, read, write } from "../config";
import { sizeField, storageField } from "../driveFields";
import { Editor } from "../Editor";
import type { Field } from "../fields";
import { linkFields, vlanField } from "../nicFields";
import { cpuShareFields } from "../systemEditors";
import { freeInterfaceName, isBindMount } from "./summaries";

interface Props {
  guest: Guest;
}

/** Moves a new device from the key without a number to the first free slot. */
function assignSlot(draft: Config, name: string): void {
  const slot = freeSlot(draft, name);
  if (!slot) throw new Error(t("The guest has no free slot for this device."));
  [draft[slot], draft[name]] = [draft[name], undefined];
}

export function CoresEditor({ guest }: Props) {
  const cores: Field = { id: "cores", label: t("CPU cores"), type: "integer", placeholder: t("All cores of the node") };
  return <Editor guest={guest} title={t("Edit CPU")} fields={[cores, ...cpuShareFields()]} />;
}

export function MemoryEditor({ guest }: Props) {
  const size = { type: "integer", fallback: "512", required: true, half: true } as const;
  return (
    <Editor
      guest={guest}
      title={t("Edit memory")}
      fields={[
        { id: "memory", label: t("Memory (MiB)"), ...size },
        { id: "swap", label: t("Swap (MiB)"), ...size },
      ]}
    />
  );
}

function pathField(id: string, label: string, placeholder: string): Field {
  const validate = (value: string) =>
    /^\/[^/]/.test(value.trim()) ? undefined : t("Enter an absolute path, such as {{path}}.", { path: placeholder });
  return { id, label, placeholder, required: true, validate };
}

function mountFields(key: string, bind: boolean): Field[] {
  const hidden = key === "rootfs";
  return [
    { ...pathField(`${key}:mp`, t("Path in the container"), "/srv/data"), hidden },
    { id: `${key}:ro`, label: t("Read-only"), type: "check", hidden },
    { id: `${key}:backup`, label: t("Include in backups"), type: "check", fallback: "1", hidden: hidden || bind },
    { id: `${key}:replicate`, label: t("Include in replication"), type: "check", fallback: "1", hidden: bind },
    {
      id: `${key}:shared`,
      label: t("All nodes have this directory"),
      description: t("Otherwise the container cannot migrate."),
      type: "check",
      hidden: !bind,
    },
    {
      id: `${key}:mountoptions`,
      label: t("Mount options"),
      description: t("Any of {{list}}, separated by spaces.", { list: "discard lazytime noatime nodev noexec nosuid" }),
      read: (config) => splitList(read(config, `${key}:mountoptions`)).join(" "),
      write: (draft, text) => write(draft, `${key}:mountoptions`, splitList(text).join(";")),
      advanced: true,
    },
  ];
}

/** Adds a mount point with a new volume, or with an unused one. */
export function AddMountEditor({ guest, volume }: Props & { volume?: string }) {
  const storages = useDiskStorages(guest.node, guest.type);
  const newVolume = volume ? [] : [sizeField("8"), { ...storageField(storages), half: true }];
  return (
    <Editor
      guest={guest}
      title={volume ? t("Attach {{name}}", { name: fileName(volume) }) : t("Add mount point")}
      submitLabel={volume ? t("Attach") : t("Add")}
      fields={[...newVolume, ...mountFields("mp", false)]}
      finish={(draft, { storage, size }) => {
        write(draft, "mp:file", volume ?? `${storage}:${Number(size)}`);
        assignSlot(draft, "mp");
      }}
    />
  );
}

export function AddBindMountEditor({ guest }: Props) {
  return (
    <Editor
      guest={guest}
      title={t("Add bind mount")}
      submitLabel={t("Add")}
      note={t(
        "The container gets access to a directory of its node. Snapshots, backups and replicas do not include it.",
      )}
      fields={[pathField("mp:file", t("Directory on the node"), "/mnt/shared"), ...mountFields("mp", true)]}
      finish={(draft) => assignSlot(draft, "mp")}
    />
  );
}

export function MountEditor({ guest, slot }: Props & { slot: string }) {
  return (
    <Editor
      guest={guest}
      title={slot === "rootfs" ? t("Edit root disk") : t("Edit mount point {{slot}}", { slot })}
      fields={(_, config) => mountFields(slot, isBindMount(config, slot))}
    />
  );
}

/** Edits the device of the node in a slot, or adds one. */
export function DeviceEditor({ guest, slot }: Props & { slot?: string }) {
  const key = slot ?? "dev";
  const id = { type: "integer", placeholder: "0", half: true } as const;
  return (
    <Editor
      guest={guest}
      title={slot ? t("Edit device {{slot}}", { slot }) : t("Add device")}
      submitLabel={slot ? undefined : t("Add")}
      fields={[
        pathField(`${key}:path`, t("Device on the node"), "/dev/net/tun"),
        { id: `${key}:uid`, label: "UID", ...id },
        { id: `${key}:gid`, label: "GID", ...id },
        { id: `${key}:mode`, label: t("Access mode"), placeholder: "0660" },
        { id: `${key}:deny-write`, label: t("Read-only"), type: "check" },
      ]}
      finish={slot ? undefined : (draft) => assignSlot(draft, "dev")}
    />
  );
}

/** Edits the NIC in a slot, or adds one. */
export function InterfaceEditor({ guest, slot }: Props & { slot?: string }) {
  const { bridges, error } = useBridges(guest.node);
  const key = slot ?? "net";
  return (
    <Editor
      guest={guest}
      title={slot ? t("Edit NIC {{slot}}", { slot }) : t("Add NIC")}
      submitLabel={slot ? undefined : t("Add")}
      seed={slot ? undefined : { net: "ip=dhcp" }}
      fields={(current, config) => {
        const seeded = slot ? config : { net: "ip=dhcp" };
        return [
          {
            id: `${key}:name`,
            label: t("Name in the container"),
            fallback: freeInterfaceName(config),
            required: true,
            half: true,
          },
          { id: `${key}:hwaddr`, label: t("MAC address"), placeholder: t("Automatic"), half: true },
          {
            id: `${key}:bridge`,
            label: t("Bridge"),
            description: error ? errorText(error) : undefined,
            options: bridges,
            fallback: slot ? "" : bridges[0]?.value,
            required: true,
            half: true,
          },
          vlanField(key),
          ...addressFields(key, "", current, seeded),
          ...addressFields(key, "6", current, seeded),
          ...linkFields(key),
          {
            id: `${key}:host-managed`,
            label: t("Let the node set the addresses"),
            description: t("For a container that does not configure its own network. The addresses must be static."),
            type: "check",
            advanced: true,
          },
          {
            id: `${key}:mtu`,
            label: "MTU",
            type: "integer",
            placeholder: t("Same as the bridge"),
            half: true,
            advanced: true,
          },
        ];
      }}
      finish={(draft, values) => {
        if (slot) return;
        for (const id of ["net:name", "net:bridge"]) write(draft, id, values[id]?.trim() ?? "");
        assignSlot(draft, "net");
      }}
    />
  );
}
