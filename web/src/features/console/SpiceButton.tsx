import { Button, Tooltip } from "@mantine/core";
import { IconDownload } from "@tabler/icons-react";
import { useState } from "react";

import { api, type Guest, guestLabel, guestPath, isActive } from "@/api";
import { t } from "@/i18n";
import { notifyError } from "@/ui";

/** The settings of a virt-viewer connection file. */
type ViewerSettings = Record<string, string | number>;

async function downloadConnectionFile(guest: Guest) {
  const settings = await api.post<ViewerSettings>(`${guestPath(guest)}/spiceproxy`);
  // The viewer connects through the same address as the browser. An address without a port belongs to a reverse proxy,
  // which does not carry SPICE; the viewer then connects to the guest's node.
  if (location.port) settings.proxy = `http://${location.host}`;
  const lines = Object.entries(settings).map(([key, value]) => `${key}=${value}\n`);
  const link = document.createElement("a");
  link.href = `data:application/x-virt-viewer;charset=UTF-8,${encodeURIComponent(`[virt-viewer]\n${lines.join("")}`)}`;
  link.download = `vm-${guest.vmid}.vv`;
  link.click();
}

/** Downloads the file with which remote-viewer opens the guest's display. */
export function SpiceButton({ guest }: { guest: Guest }) {
  const [loading, setLoading] = useState(false);
  const download = () => {
    setLoading(true);
    downloadConnectionFile(guest)
      .catch((error: unknown) => notifyError(t("Cannot open {{name}} with SPICE", { name: guestLabel(guest) }), error))
      .finally(() => setLoading(false));
  };
  return (
    <Tooltip
      label={t("Download a connection file, and open it with remote-viewer within 30 seconds.")}
      events={{ hover: true, focus: true, touch: false }}
      multiline
      maw={280}
    >
      <Button
        variant="default"
        leftSection={<IconDownload size={15} aria-hidden />}
        disabled={!isActive(guest)}
        loading={loading}
        onClick={download}
      >
        SPICE
      </Button>
    </Tooltip>
  );
}
