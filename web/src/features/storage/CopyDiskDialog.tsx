import { NativeSelect, Select, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";

import { api, get, type GuestConfig, guestLabel, guestPath, path, useResources, waitTask } from "@/api";
import { useDiskStorages } from "@/features/hardware/choices";
import { t } from "@/i18n";
import { FormDialog, guestChoices, Notice, notify, pick } from "@/ui";
import { LiveTaskProgress } from "@/ui/TaskProgress";

import { holdsFiles, type Place, placePath, type Volume, volumeName } from "./storages";

/** The ID for a guest's copy of a volume. */
function copyId(volume: Volume, vmid: number, storage: string, type: string): string {
  const name = `vm-${vmid}-copy-${Math.floor(Date.now() / 1000)}`;
  if (!holdsFiles(type)) return `${storage}:${name}`;
  return `${storage}:${vmid}/${name}.${volume.format === "qcow2" ? "qcow2" : "raw"}`;
}

/** Gives a guest a copy of a disk as an unused disk, for example to read a disk that a failover has set aside. */
export function CopyDiskDialog({ place, volume }: { place: Place; volume: Volume }) {
  const { guests, storages } = useResources();
  const owner = guests.find(({ vmid }) => vmid === volume.vmid);
  const form = useForm({ initialValues: { vmid: String(owner?.vmid ?? ""), storage: "" } });
  const [upid, setUpid] = useState<string>();
  const guest = guests.find(({ vmid }) => String(vmid) === form.values.vmid);
  const typeOf = (name: string) => storages.find((one) => one.storage === name)?.plugintype ?? "";
  // Between nodes, a volume is sent only to a storage of the same type.
  const choices = useDiskStorages(guest?.node ?? "", guest?.type).filter(
    ({ value, shared }) => shared || guest?.node === place.node || typeOf(value) === typeOf(place.storage),
  );
  const storage = pick(
    form.values.storage,
    choices.map(({ value }) => value),
  );
  const copy = async () => {
    if (!guest) return;
    const target = copyId(volume, guest.vmid, storage, typeOf(storage));
    const source = placePath(place) + path`/content/${volume.volid}`;
    const task = await api.post<string>(source, { target, target_node: guest.node });
    setUpid(task);
    await waitTask(task).finally(() => setUpid(undefined));
    const config = await get<GuestConfig>(`${guestPath(guest)}/config`);
    let slot = 0;
    while (`unused${slot}` in config) slot++;
    await api.put(`${guestPath(guest)}/config`, { [`unused${slot}`]: target, digest: config.digest });
    notify(t("{{name}} has the copy as an unused disk", { name: guestLabel(guest) }));
  };
  return (
    <FormDialog
      title={t("Copy {{name}} to a guest", { name: volumeName(volume.volid) })}
      submitLabel={t("Copy")}
      form={form}
      disabled={!guest || !storage}
      onSubmit={copy}
    >
      <Text size="sm">
        {t(
          "The guest gets the copy as an unused disk. Attach it there to read its files. The original is not changed.",
        )}
      </Text>
      <Select
        data-autofocus={owner ? undefined : true}
        label={t("Guest")}
        searchable
        limit={100}
        nothingFoundMessage={t("Nothing matches your search.")}
        data={guestChoices(guests.filter((one) => !one.template && (!owner || one.type === owner.type)))}
        value={form.values.vmid || null}
        onChange={(vmid) => form.setFieldValue("vmid", vmid ?? "")}
      />
      {choices.length > 0 && (
        <NativeSelect
          data-autofocus
          label={t("Storage")}
          data={choices.map(({ value, label }) => ({ value, label }))}
          value={storage}
          onChange={({ currentTarget }) => form.setFieldValue("storage", currentTarget.value)}
        />
      )}
      {guest && choices.length === 0 && (
        <Notice tone="warn">
          {t("No storage of this guest's node can receive the disk. Choose a guest on {{node}}.", { node: place.node })}
        </Notice>
      )}
      {upid && <LiveTaskProgress upid={upid} />}
    </FormDialog>
  );
}
