import { Checkbox, Stack, Text } from "@mantine/core";

import { path, useGet } from "@/api";
import { t } from "@/i18n";
import { formatBytes, Loaded } from "@/ui";

import { useCephNodes } from "./state";

interface Disk {
  devpath: string;
  size: number;
  type: string;
  model?: string;
  used?: string;
  gpt: 0 | 1;
}

interface UnusedDisksProps {
  node: string;
  value: string[];
  onChange: (disks: string[]) => void;
  disabled?: boolean;
}

/** A checkbox for each disk of a node that can become an OSD. */
export function UnusedDisks({ node, value, onChange, disabled }: UnusedDisksProps) {
  const query = useGet<Disk[]>(path`/nodes/${node}/disks/list`, undefined, { poll: 15_000, live: false });
  const osds = useCephNodes().daemons.filter((daemon) => daemon.node === node && daemon.kind === "osd");
  const isOsd = (disk: string) => osds.some(({ device }) => device === disk);
  return (
    <Loaded query={query}>
      {(disks) => {
        // A chosen disk stays listed after something else has taken it, so that it can be deselected.
        const offered = disks.filter(
          ({ devpath, used, gpt }) => !isOsd(devpath) && ((!used && !gpt) || value.includes(devpath)),
        );
        return (
          <Stack gap={10} role="group" aria-label={t("Unused disks of {{node}}", { node })}>
            {offered.map(({ devpath, size, type, model }) => (
              <Checkbox
                key={devpath}
                label={devpath}
                description={[formatBytes(size), type === "nvme" ? "NVMe" : type.toUpperCase(), model]
                  .filter(Boolean)
                  .join(" · ")}
                styles={{ description: { marginTop: 0 } }}
                checked={value.includes(devpath)}
                disabled={disabled}
                onChange={({ currentTarget: { checked } }) =>
                  onChange(checked ? [...value, devpath] : value.filter((disk) => disk !== devpath))
                }
              />
            ))}
            {offered.length === 0 && (
              <Text size="sm" c="dimmed">
                {t("No unused disks. An OSD needs a disk without partitions or data.")}
              </Text>
            )}
          </Stack>
        );
      }}
    </Loaded>
  );
}
