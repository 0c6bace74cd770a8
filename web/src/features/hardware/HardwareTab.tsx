import type { ReactNode } from "react";

import type { Guest } from "@/api";
import { t } from "@/i18n";
import { Empty, notifyError, openDialog, Panel } from "@/ui";

import { type AddItem, AddMenu } from "./AddMenu";
import { drives, freeSlot } from "./config";
import { type Context, deviceSettings } from "./devices";
import { AddDiskEditor } from "./diskEditors";
import { AddCloudInitEditor, AddEfiEditor, AddTpmEditor, CdEditor } from "./driveEditors";
import { LeftBehind } from "./LeftBehind";
import { NicEditor } from "./NicEditor";
import { updateIfUnchanged } from "./pending";
import { PendingNotice, SettingsTable } from "./SettingsTable";
import { systemSettings } from "./system";
import { RngEditor, WatchdogEditor } from "./systemEditors";
import { WithContext } from "./WithContext";

function AddDevice({ guest, may, root, versions: { next } }: Context) {
  const open = (dialog: ReactNode) => () => openDialog(dialog);
  const serial = freeSlot(next, "serial") ?? "";
  const addSerial = () =>
    updateIfUnchanged(guest, next, [serial], { [serial]: "socket" }).catch((error: unknown) =>
      notifyError(t("Serial port"), error),
    );
  const items: AddItem[] = [
    [t("Disk"), may("Disk"), open(<AddDiskEditor guest={guest} />)],
    [t("CD drive"), may("CDROM"), open(<CdEditor guest={guest} />)],
    ["NIC", may("Network"), open(<NicEditor guest={guest} />)],
    [
      t("Cloud-init drive"),
      may("Disk") && drives(next, "cloudinit").length === 0,
      open(<AddCloudInitEditor guest={guest} />),
    ],
    [t("EFI disk"), may("Disk") && !next.efidisk0, open(<AddEfiEditor guest={guest} />)],
    ["TPM", may("Disk") && !next.tpmstate0, open(<AddTpmEditor guest={guest} />)],
    [t("Serial port"), may("HWType") && serial !== "", addSerial],
    [t("Random number generator"), root && !next.rng0, open(<RngEditor guest={guest} add />)],
    ["Watchdog", may("HWType") && !next.watchdog, open(<WatchdogEditor guest={guest} add />)],
  ];
  return <AddMenu label={t("Add device")} items={items} />;
}

function Hardware(context: Context) {
  const [system, devices] = [systemSettings(context), deviceSettings(context)];
  const table = { guest: context.guest, versions: context.versions };
  return (
    <>
      <LeftBehind {...context} />
      <PendingNotice settings={[...system, ...devices]} versions={context.versions} />
      <Panel title={t("System")} flush>
        <SettingsTable label={t("System")} settings={system} {...table} />
      </Panel>
      <Panel title={t("Devices")} actions={<AddDevice {...context} />} flush>
        {devices.length > 0 ? (
          <SettingsTable label={t("Devices")} settings={devices} {...table} />
        ) : (
          <Empty title={t("No devices")}>{t("This guest has no disks, CD drives or NICs.")}</Empty>
        )}
      </Panel>
    </>
  );
}

export default function HardwareTab({ guest }: { guest: Guest }) {
  return <WithContext guest={guest} view={Hardware} />;
}
