import { Button, SegmentedControl } from "@mantine/core";
import { IconDeviceDesktopOff, IconPlayerPlay, IconPlugConnectedX, IconPower } from "@tabler/icons-react";
import { lazy, useState } from "react";

import {
  api,
  type Guest,
  guestAcl,
  type GuestConfig,
  guestLabel,
  guestPath,
  isActive,
  isContainer,
  parseProperties,
  useCan,
  useDisplayOptions,
  useGet,
  waitTask,
} from "@/api";
import { t } from "@/i18n";
import { Empty, href, Loaded, Loading, notifyError, Panel, TextLink, useUrlState } from "@/ui";

import { SpiceButton } from "./SpiceButton";

const Display = lazy(() => import("./Display"));
const Terminal = lazy(() => import("./Terminal"));

const displayType = (config: GuestConfig) => parseProperties(config.vga, "type").type ?? "std";

/** The guest's consoles, with the default first. */
function portsOf(config: GuestConfig): string[] {
  const vga = displayType(config);
  const serial = [0, 1, 2, 3].map((n) => `serial${n}`).filter((port) => config[port] === "socket");
  if (vga !== "none" && !vga.startsWith("serial")) return ["display", ...serial];
  return serial.toSorted((a, b) => Number(b === vga) - Number(a === vga));
}

function Inactive({ guest }: { guest: Guest }) {
  const can = useCan();
  const [starting, setStarting] = useState(false);
  if (guest.status === "unknown")
    return (
      <Empty icon={IconPlugConnectedX} title={t("The guest is unreachable")}>
        {t("The console connects as soon as the guest is running.")}
      </Empty>
    );
  const start = () => {
    setStarting(true);
    waitTask(api.post(`${guestPath(guest)}/status/start`))
      .catch((error: unknown) => notifyError(t("Cannot start {{name}}", { name: guestLabel(guest) }), error))
      .finally(() => setStarting(false));
  };
  const action = can(guestAcl(guest), "VM.PowerMgmt") && (
    <Button leftSection={<IconPlayerPlay size={15} aria-hidden />} loading={starting} onClick={start}>
      {t("Start guest")}
    </Button>
  );
  return (
    <Empty icon={IconPower} title={t("The guest is stopped")} action={action}>
      {t("The console connects as soon as the guest is running.")}
    </Empty>
  );
}

function screenOf(guest: Guest) {
  return {
    base: guestPath(guest),
    node: guest.node,
    label: t("Console of {{name}}", { name: guestLabel(guest) }),
    unavailable: isActive(guest) ? undefined : <Inactive guest={guest} />,
  };
}

function Consoles({ guest, config }: { guest: Guest; config: GuestConfig }) {
  const ports = portsOf(config);
  const options = useDisplayOptions();
  const first = (options.data?.console === "xtermjs" && ports.find((one) => one !== "display")) || ports[0];
  const [wanted, setWanted] = useUrlState("port", first);
  const port = ports.includes(wanted) ? wanted : first;
  if (options.isLoading && options.errorUpdateCount === 0) return <Loading />;
  if (!port)
    return (
      <Panel>
        <Empty
          icon={IconDeviceDesktopOff}
          title={t("This guest has no console")}
          action={<TextLink to={href.guest(guest.vmid, "hardware")}>{t("Go to the hardware")}</TextLink>}
        >
          {t("Add a display or a serial port, and then restart the guest.")}
        </Empty>
      </Panel>
    );
  const name = (one: string) => (one === "display" ? t("Display") : t("Serial {{n}}", { n: one.slice(-1) }));
  const Screen = port === "display" ? Display : Terminal;
  return (
    <Screen
      key={port}
      {...screenOf(guest)}
      port={port}
      actions={/^(qxl|virtio)/.test(displayType(config)) && <SpiceButton guest={guest} />}
      hint={
        port === "display"
          ? undefined
          : t("If the screen is empty, press Enter. A serial port serves one viewer at a time.")
      }
      switcher={
        ports.length > 1 && (
          <SegmentedControl
            size="xs"
            aria-label={t("Console type")}
            data={ports.map((value) => ({ value, label: name(value) }))}
            value={port}
            onChange={setWanted}
          />
        )
      }
    />
  );
}

function GuestConsole({ guest }: { guest: Guest }) {
  // Pending changes do not apply to the running guest.
  const query = useGet<GuestConfig>(`${guestPath(guest)}/config`, { current: true }, { poll: 15_000 });
  // The path changes when the guest migrates. The console must stay on the screen while the new one loads.
  const [config, setConfig] = useState(query.data);
  if (query.data && query.data !== config) setConfig(query.data);
  if (!config) return <Loaded query={query}>{() => null}</Loaded>;
  return <Consoles guest={guest} config={config} />;
}

export default function ConsoleTab({ guest }: { guest: Guest }) {
  if (isContainer(guest))
    return (
      <Terminal key={guest.vmid} {...screenOf(guest)} port="tty" hint={t("If the screen is empty, press Enter.")} />
    );
  return <GuestConsole key={guest.vmid} guest={guest} />;
}
