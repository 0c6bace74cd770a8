import { SimpleGrid, Stack, Text } from "@mantine/core";
import { type ReactNode, useState } from "react";

import { t } from "@/i18n";
import { NumberInput } from "@/ui";

import { parseRetention, type Period, periods, printRetention } from "./retention";

interface Props {
  /** The value of prune-backups; "" keeps all backups. */
  value?: string;
  onChange: (value: string) => void;
  error?: ReactNode;
}

/** The rules of prune-backups. The form must name its field like that parameter. */
export default function RetentionFields({ value, onChange, error }: Props) {
  // The value cannot hold a 0 while it is typed.
  const [counts, setCounts] = useState(() => parseRetention(value));
  const labels: Record<Period, string> = {
    last: t("Keep last"),
    hourly: t("Keep hourly"),
    daily: t("Keep daily"),
    weekly: t("Keep weekly"),
    monthly: t("Keep monthly"),
    yearly: t("Keep yearly"),
  };
  return (
    <Stack gap={6} role="group" aria-label={t("Retention")}>
      <SimpleGrid cols={3} spacing="sm" verticalSpacing={6}>
        {periods.map((period) => (
          <NumberInput
            key={period}
            label={labels[period]}
            value={counts[period]}
            {...(period === "last" && { "data-path": "prune-backups", error: Boolean(error) })}
            onChange={(count) => {
              const next = { ...counts, [period]: count };
              setCounts(next);
              onChange(printRetention(next));
            }}
          />
        ))}
      </SimpleGrid>
      <Text size="xs" c={error ? "var(--bad)" : "dimmed"}>
        {error ??
          t(
            "The rules apply to each guest, in this order. Without a rule, all backups are kept. Protected backups are always kept.",
          )}
      </Text>
    </Stack>
  );
}
