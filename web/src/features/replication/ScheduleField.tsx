import { NativeSelect, Stack, Text, TextInput } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { type ReactNode, useState } from "react";

import { useGet } from "@/api";
import { t } from "@/i18n";
import { errorText, formatTime, sentence } from "@/ui";

import { describeSchedule } from "./schedule";

interface Props {
  presets: string[];
  value: string;
  onChange: (value: string) => void;
  error?: ReactNode;
}

const unchosen = "unchosen";

/** A preset or an expression, with the next runs as the server computes them. An empty value selects none. */
export function ScheduleField({ presets, value, onChange, error }: Props) {
  const [custom, setCustom] = useState(value !== "" && !presets.includes(value));
  const [schedule] = useDebouncedValue(value.trim(), 250);
  const runs = useGet<{ timestamp: number }[]>(
    "/cluster/jobs/schedule-analyze",
    { schedule, iterations: 3 },
    { enabled: schedule !== "", live: false, poll: 10_000 },
  );
  const refusal = runs.error && sentence(runs.error.fields.schedule ?? errorText(runs.error));
  const problem = error ?? refusal ?? (runs.data?.length === 0 ? t("This schedule has no future run.") : undefined);
  return (
    <Stack gap="xs">
      <NativeSelect
        label={t("Schedule")}
        data={[
          ...(value || custom ? [] : [{ value: unchosen, label: t("Choose a schedule"), disabled: true }]),
          ...presets.map((preset) => ({ value: preset, label: describeSchedule(preset) ?? preset })),
          { value: "", label: t("Custom") },
        ]}
        value={custom ? "" : value || unchosen}
        error={!custom && error}
        onChange={({ currentTarget }) => {
          setCustom(currentTarget.value === "");
          if (currentTarget.value) onChange(currentTarget.value);
        }}
      />
      {custom && (
        <TextInput
          label={t("Expression")}
          description={t("In the node's time zone. Examples: 22:30, sat 3:15, mon..fri 8..18:0/30, every 90s")}
          data-path="schedule"
          spellCheck={false}
          maxLength={128}
          value={value}
          error={problem}
          onChange={({ currentTarget }) => onChange(currentTarget.value)}
        />
      )}
      {!problem && schedule !== "" && (
        <Text size="xs" c="dimmed" component="div" role="group" aria-label={t("Next runs")} mih={76}>
          <Text inherit fw={500} c="var(--text)">
            {t("Next runs")}
          </Text>
          {runs.data?.map(({ timestamp }) => (
            <div key={timestamp}>{formatTime(timestamp)}</div>
          ))}
        </Text>
      )}
    </Stack>
  );
}
