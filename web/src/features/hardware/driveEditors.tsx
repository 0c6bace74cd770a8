import type { Guest } from "@/api";
import { t } from "@/i18n";
import { errorText } from "@/ui";

import { useDiskStorages, useFiles } from "./choices";
import { type Config, write } from "./config";
import { busField, slotOn, storageField } from "./driveFields";
import { Editor } from "./Editor";
import type { Field } from "./fields";

interface Props {
  guest: Guest;
}

/** Puts a medium into a CD drive. The size belongs to the old medium. */
export function insert(config: Config, slot: string, file: string): Config {
  write(config, `${slot}:file`, file);
  write(config, `${slot}:size`, "");
  return config;
}

/** Changes the medium of a CD drive, or adds a drive. */
export function CdEditor({ guest, slot }: Props & { slot?: string }) {
  const { files, loading, error } = useFiles("iso", guest.node);
  const empty =
    !loading && files.length === 0 ? t("This node has no ISO images. Upload one on a storage's page.") : undefined;
  const medium: Field = {
    id: `${slot ?? "drive"}:file`,
    label: t("ISO image"),
    description: error ? errorText(error) : empty,
    options: [{ value: "none", label: t("No media") }, ...files],
    write: (draft, file) => insert(draft, slot ?? "drive", file),
  };
  if (slot) return <Editor guest={guest} title={t("Change the media of {{slot}}", { slot })} fields={[medium]} />;
  return (
    <Editor
      guest={guest}
      title={t("Add CD drive")}
      submitLabel={t("Add")}
      seed={{ drive: "none,media=cdrom" }}
      fields={[medium, busField("ide", "ide", "sata", "scsi")]}
      finish={(draft, { bus }) => {
        [draft[slotOn(draft, bus)], draft.drive] = [draft.drive, undefined];
      }}
    />
  );
}

export function AddCloudInitEditor({ guest }: Props) {
  const storages = useDiskStorages(guest.node);
  return (
    <Editor
      guest={guest}
      title={t("Add cloud-init drive")}
      submitLabel={t("Add")}
      fields={(_, config) => [
        storageField(storages),
        {
          ...busField(config.scsihw?.startsWith("virtio") ? "scsi" : "ide", "ide", "sata", "scsi"),
          description: t("Many cloud images find the drive only on a VirtIO SCSI controller."),
        },
      ]}
      finish={(draft, { bus, storage }) => (draft[slotOn(draft, bus)] = `${storage}:cloudinit`)}
    />
  );
}

/** Replacing a volume that appeared while the dialog was open would lose the keys in it. */
function addOnly(draft: Config, key: string, value: string): void {
  if (draft[key]) throw new Error(t("The guest already has this device."));
  draft[key] = value;
}

export function AddEfiEditor({ guest }: Props) {
  const storages = useDiskStorages(guest.node);
  return (
    <Editor
      guest={guest}
      title={t("Add EFI disk")}
      submitLabel={t("Add")}
      note={t("The EFI disk stores the settings of the UEFI firmware.")}
      fields={[
        storageField(storages),
        {
          id: "secure",
          label: "Secure Boot",
          description: t("Needs the machine type Q35."),
          type: "check",
          virtual: true,
        },
      ]}
      finish={(draft, { storage, secure }) =>
        addOnly(draft, "efidisk0", `${storage}:1,efitype=4m,pre-enrolled-keys=${secure}`)
      }
    />
  );
}

export function AddTpmEditor({ guest }: Props) {
  const storages = useDiskStorages(guest.node);
  return (
    <Editor
      guest={guest}
      title={t("Add TPM")}
      submitLabel={t("Add")}
      note={t("Adds a TPM 2.0, as Windows 11 requires. Its state is stored in a small volume.")}
      fields={[storageField(storages)]}
      finish={(draft, { storage }) => addOnly(draft, "tpmstate0", `${storage}:1,version=v2.0`)}
    />
  );
}
