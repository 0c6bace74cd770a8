import { Checkbox, type CheckboxGroupProps, Stack, Text } from "@mantine/core";

import { t } from "@/i18n";
import { errorText } from "@/ui";

import { describeDisk, type Disk, useDisks } from "./model";

export function validName(name: string): string | null {
  return /^[a-z][\w.-]{0,46}[a-z\d]$/i.test(name)
    ? null
    : t("Use 2 to 48 letters, digits, dots, hyphens or underscores. Start with a letter; end with a letter or digit.");
}

/** A node's unused disks and partitions. If there are none to choose from, `problem` gives the reason. */
export function useUnusedDisks(node: string): { disks: Disk[]; problem?: string } {
  const { data, error } = useDisks(node);
  const disks = data?.filter((disk) => !disk.used) ?? [];
  if (disks.length > 0) return { disks };
  if (data) return { disks, problem: t("No unused disks. Attach a disk, or wipe one.") };
  return { disks, problem: error ? errorText(error) : t("Loading") };
}

export function DiskChoice({ node, ...input }: { node: string } & Omit<CheckboxGroupProps, "children">) {
  const { disks, problem } = useUnusedDisks(node);
  return (
    <Checkbox.Group label={t("Disks on {{node}}", { node })} {...input}>
      <Stack gap={8} my={6}>
        {disks.map((disk) => (
          <Checkbox key={disk.devpath} value={disk.devpath} label={disk.devpath} description={describeDisk(disk)} />
        ))}
        {problem && (
          <Text size="sm" c="dimmed">
            {problem}
          </Text>
        )}
      </Stack>
    </Checkbox.Group>
  );
}
