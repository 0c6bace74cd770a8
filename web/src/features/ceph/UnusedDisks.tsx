import { Checkbox, Stack, Text } from "@mantine/core";

import { path, useGet } from "@/api";
import { describeDisk, type Disk } from "@/features/disks/model";
import { t } from "@/i18n";
import { Loaded } from "@/ui";

import { useCephNodes } from "./state";

interface UnusedDisksProps {
  node: string;
  value: string[];
  onChange: (disks: string[]) => void;
  disabled?: boolean;
}

/** A checkbox for each disk of a node that can become an OSD. */
export function UnusedDisks({ node, value, onChange, disabled }: UnusedDisksProps) {
  const query = useGet<Disk[]>(path`/nodes/${node}/disks/list`, { skipsmart: true }, { poll: 15_000, live: false });
  const osds = useCephNodes().daemons.filter((daemon) => daemon.node === node && daemon.kind === "osd");
  const isOsd = (disk: string) => osds.some(({ device }) => device === disk);
  return (
    <Loaded query={query}>
      {(disks) => {
        // A selected disk stays listed after it becomes used, so that it can be deselected.
        const offered = disks.filter(
          ({ devpath, used, gpt }) => !isOsd(devpath) && ((!used && !gpt) || value.includes(devpath)),
        );
        return (
          <Stack gap={10} role="group" aria-label={t("Unused disks of {{node}}", { node })}>
            {offered.map((disk) => (
              <Checkbox
                key={disk.devpath}
                label={disk.devpath}
                description={describeDisk(disk)}
                styles={{ description: { marginTop: 0 } }}
                checked={value.includes(disk.devpath)}
                disabled={disabled}
                onChange={({ currentTarget: { checked } }) =>
                  onChange(checked ? [...value, disk.devpath] : value.filter((other) => other !== disk.devpath))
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
