import { Checkbox, NativeSelect, SimpleGrid, Stack, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api } from "@/api";
import { t } from "@/i18n";
import { Advanced, FormDialog, required } from "@/ui";

import { type Entry, entryPath, eventTypes, listOf, matchersPath, split, textOf, writeParams } from "./data";

const typeRule = "exact:type=";

export function MatcherDialog({ targets, stored }: { targets: string[]; stored?: Entry }) {
  const fieldRules = listOf(stored, "match-field");
  const events = fieldRules.find((rule) => rule.startsWith(typeRule));
  const form = useForm({
    initialValues: {
      name: textOf(stored, "name"),
      target: stored ? listOf(stored, "target").filter((name) => targets.includes(name)) : targets.slice(0, 1),
      events: split(events?.slice(typeRule.length) ?? "", ","),
      "match-field": fieldRules.filter((rule) => rule !== events).join("\n"),
      "match-severity": listOf(stored, "match-severity").join("\n"),
      "match-calendar": listOf(stored, "match-calendar").join("\n"),
      mode: textOf(stored, "mode") || "all",
      invert: stored?.["invert-match"] === 1,
      comment: textOf(stored, "comment"),
      enabled: stored?.disable !== 1,
    },
    validate: { name: required, target: required },
  });
  const checkboxes = (key: string, label: string, options: [string, string][], description?: string) => (
    <Checkbox.Group label={label} description={description} {...form.getInputProps(key)}>
      <Stack gap={8} mt={8}>
        {options.map(([value, text]) => (
          <Checkbox key={value} value={value} label={text} />
        ))}
      </Stack>
    </Checkbox.Group>
  );
  const rules = (key: string, label: string, placeholder: string) => (
    <Textarea label={label} placeholder={placeholder} rows={2} {...form.getInputProps(key)} />
  );
  return (
    <FormDialog
      title={stored ? t("Edit matcher {{name}}", { name: stored.name }) : t("Add matcher")}
      size="lg"
      submitLabel={stored ? t("Save") : t("Add")}
      form={form}
      onSubmit={(values) => {
        const eventRules = values.events.length > 0 ? [typeRule + values.events.join(",")] : [];
        const settings = {
          target: values.target,
          "match-field": [...eventRules, ...split(values["match-field"], "\n")],
          "match-severity": split(values["match-severity"], "\n"),
          "match-calendar": split(values["match-calendar"], "\n"),
          mode: values.mode,
          "invert-match": values.invert,
          comment: values.comment,
          disable: !values.enabled,
        };
        const params = writeParams(values.name, settings, stored);
        return stored ? api.put(entryPath(matchersPath, stored.name), params) : api.post(matchersPath, params);
      }}
    >
      {!stored && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("name")} />}
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {checkboxes("events", t("Events"), Object.entries(eventTypes()), t("Select none to match all events."))}
        {checkboxes(
          "target",
          t("Targets"),
          targets.map((name) => [name, name]),
          t("Each receives a matching notification once."),
        )}
      </SimpleGrid>
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
      <Checkbox label={t("Enabled")} {...form.getInputProps("enabled", { type: "checkbox" })} />
      <Advanced>
        {rules("match-field", t("Field rules, one per line"), "regex:hostname=^db")}
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          {rules("match-severity", t("Severity rules, one per line"), "warning,error")}
          {rules("match-calendar", t("Time ranges, one per line"), "mon..fri 8-17")}
        </SimpleGrid>
        <NativeSelect
          label={t("Match if")}
          data={[
            { value: "all", label: t("All rules match") },
            { value: "any", label: t("Any rule matches") },
          ]}
          {...form.getInputProps("mode")}
        />
        <Checkbox label={t("Invert the result")} {...form.getInputProps("invert", { type: "checkbox" })} />
      </Advanced>
    </FormDialog>
  );
}
