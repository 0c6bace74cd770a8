import { SimpleGrid } from "@mantine/core";
import type { GetInputPropsReturnType } from "@mantine/form";

import { t } from "@/i18n";
import { Notice, NumberInput } from "@/ui";

export interface Replicas {
  size: number;
  min_size: number;
}

export function validatePoolName(name: string): string | null {
  return /^[a-z][\w.-]*[a-z0-9]$/i.test(name)
    ? null
    : t("Use at least two characters: letters, digits, and - _ . in between. Start with a letter.");
}

/** Checks size against the number of nodes that have OSDs, if that is known. */
export function validateSize(size: number, nodes: number | undefined): string | null {
  if (!(size >= 2 && size <= 7)) return t("Enter a number from 2 to 7.");
  if (nodes !== undefined && size > nodes)
    return t("{{size}} replicas need OSDs on {{size}} nodes. Nodes with OSDs: {{nodes}}.", { size, nodes });
  return null;
}

export function validateMinSize(minSize: number, { size }: Replicas): string | null {
  return minSize >= 1 && minSize <= size ? null : t("Enter a number from 1 to the number of replicas.");
}

interface ReplicaFieldsProps {
  size: GetInputPropsReturnType;
  minSize: GetInputPropsReturnType;
}

export function ReplicaFields({ size, minSize }: ReplicaFieldsProps) {
  return (
    <>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NumberInput label={t("Replicas (size)")} description={t("Each is on a different node.")} {...size} />
        <NumberInput
          label={t("Minimum replicas (min size)")}
          description={t("I/O waits while fewer are available.")}
          {...minSize}
        />
      </SimpleGrid>
      {minSize.value === 1 && (
        <Notice tone="warn">{t("With a minimum of 1, writes can be acknowledged that exist on only one disk.")}</Notice>
      )}
      {minSize.value > 1 && minSize.value === size.value && (
        <Notice tone="warn">{t("With these values, I/O stops as soon as one node or disk is down.")}</Notice>
      )}
    </>
  );
}
