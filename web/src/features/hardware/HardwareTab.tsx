import { Button, Menu } from "@mantine/core";
import { IconChevronDown } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { type Guest, guestAcl, useCan, useIsRoot } from "@/api";
import { t } from "@/i18n";
import { Empty, Loaded, notifyError, openDialog, Panel } from "@/ui";

import { drives, freeSlot } from "./config";
import { type Context, deviceSettings } from "./devices";
import { AddDiskEditor } from "./diskEditors";
import { AddCloudInitEditor, AddEfiEditor, AddTpmEditor, CdEditor } from "./driveEditors";
import { NicEditor } from "./NicEditor";
import { changeSeen, usePending, versions } from "./pending";
import { PendingNotice, SettingsTable } from "./SettingsTable";
import { systemSettings } from "./system";
import { RngEditor, WatchdogEditor } from "./systemEditors";

function AddMenu({ guest, may, root, versions: { next } }: Context) {
  const open = (dialog: ReactNode) => () => openDialog(dialog);
  const serial = freeSlot(next, "serial") ?? "";
  const addSerial = () =>
    changeSeen(guest, next, [serial], { [serial]: "socket" }).catch((error: unknown) =>
      notifyError(t("Serial port"), error),
    );
  const items: [label: string, offered: boolean, onClick: () => void][] = [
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
  const offered = items.filter(([, shown]) => shown);
  if (offered.length === 0) return null;
  return (
    <Menu>
      <Menu.Target>
        <Button variant="default" rightSection={<IconChevronDown size={14} aria-hidden />}>
          {t("Add device")}
        </Button>
      </Menu.Target>
      <Menu.Dropdown>
        {offered.map(([label, , onClick]) => (
          <Menu.Item key={label} onClick={onClick}>
            {label}
          </Menu.Item>
        ))}
      </Menu.Dropdown>
    </Menu>
  );
}

function Hardware(context: Context) {
  const [system, devices] = [systemSettings(context), deviceSettings(context)];
  const table = { guest: context.guest, versions: context.versions };
  return (
    <>
      <PendingNotice settings={[...system, ...devices]} versions={context.versions} />
      <Panel title={t("System")} flush>
        <SettingsTable label={t("System")} settings={system} {...table} />
      </Panel>
      <Panel title={t("Devices")} actions={<AddMenu {...context} />} flush>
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
  const can = useCan();
  const root = useIsRoot();
  const may = (name: string) => can(guestAcl(guest), `VM.Config.${name}`);
  return (
    <Loaded query={usePending(guest)}>
      {(rows) => <Hardware guest={guest} versions={versions(rows)} may={may} root={root} />}
    </Loaded>
  );
}
