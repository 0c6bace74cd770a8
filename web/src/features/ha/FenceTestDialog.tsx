import { Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";

import { api, path } from "@/api";
import type { HAFenceMethod } from "@/api/wire";
import { t } from "@/i18n";
import { formatDuration, FormDialog, Notice, sentence } from "@/ui";

function TestResult({ result }: { result: HAFenceMethod }) {
  const { method, failed, reason, grade, took_ms: took } = result;
  if (failed || grade === "worthless") {
    return (
      <Notice tone="bad" title={t("{{name}} failed the test", { name: method })}>
        {sentence(failed ?? reason ?? "")}
      </Notice>
    );
  }
  return (
    <Notice tone="good" title={t("{{name}} passed the test", { name: method })}>
      {took !== undefined && t("The test took {{time}}.", { time: formatDuration(took / 1000) })}
    </Notice>
  );
}

export function FenceTestDialog({ node, mayPowerOff }: { node: string; mayPowerOff: boolean }) {
  const form = useForm({ initialValues: { switch: false } });
  const [results, setResults] = useState<HAFenceMethod[]>([]);
  const powerOff = form.values.switch;
  return (
    <FormDialog
      title={t("Test the fence devices of {{node}}", { node })}
      submitLabel={powerOff ? t("Power off {{node}}", { node }) : t("Run test")}
      danger={powerOff}
      typeName={powerOff ? node : undefined}
      stayOpen
      form={form}
      onSubmit={async () => {
        setResults([]);
        setResults(await api.post(path`/sauh/ha/fence-test/${node}`, { switch: powerOff || undefined }));
        form.reset();
      }}
    >
      <Text size="sm">{t("The test checks each device's identity and privileges. It does not affect the node.")}</Text>
      {mayPowerOff && (
        <Checkbox
          label={t("Also power the node off")}
          description={t("The node must be in maintenance mode and have no guests. You must power it on yourself.")}
          {...form.getInputProps("switch", { type: "checkbox" })}
        />
      )}

      {results.map((result) => (
        <TestResult key={result.method} result={result} />
      ))}
    </FormDialog>
  );
}
