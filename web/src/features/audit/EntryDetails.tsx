import { Group, Text, VisuallyHidden } from "@mantine/core";

import type { Change, Entry, Subject } from "@/api/wire";
import { t } from "@/i18n";
import { href, Status, TextLink } from "@/ui";

import classes from "./audit.module.css";

/** Translates the server's placeholder for a value that it does not show. */
export function shown(value: string): string {
  return value === "(hidden)" ? t("(hidden)") : value;
}

function Changes({ changes }: { changes: Change[] }) {
  return changes.map((change, index) => (
    // oxlint-disable-next-line react/no-array-index-key -- a key can repeat, and an entry never changes
    <div key={index} className={classes.change}>
      {change.key}: {change.old && <del>{shown(change.old)}</del>}
      {change.old && change.new && " → "}
      {change.new ? shown(change.new) : <VisuallyHidden> {t("Deleted")}</VisuallyHidden>}
    </div>
  ));
}

function SubjectDetails({ subject }: { subject: Subject }) {
  const { action, file, section, changes = [] } = subject;
  return (
    <div>
      <Group gap={8}>
        <Text size="sm" fw={500}>
          {file} {section}
        </Text>
        {action === "created" && <Status tone="good">{t("Created")}</Status>}
        {action === "deleted" && <Status tone="warn">{t("Deleted")}</Status>}
      </Group>
      <Changes changes={changes} />
    </div>
  );
}

export function EntryDetails({ entry }: { entry: Entry }) {
  const { subjects = [], params = {}, request, result, task, omitted } = entry;
  return (
    <div className={classes.entry}>
      {subjects.map((subject) => (
        <SubjectDetails key={`${subject.file} ${subject.section}`} subject={subject} />
      ))}
      {omitted && <Text size="xs">{t("Further changes that did not fit: {{omitted}}", { omitted })}</Text>}
      {(request ?? task) && (
        <Group gap={8} fz={subjects.length > 0 ? "xs" : "sm"} c={subjects.length > 0 ? "dimmed" : undefined}>
          {request}
          {result === "denied" && <Status tone="bad">{t("Denied")}</Status>}
          {result === "failed" && <Status tone="bad">{t("Failed")}</Status>}
          {task && <TextLink to={href.task(task)}>{t("Task")}</TextLink>}
        </Group>
      )}
      <div>
        <Changes changes={Object.entries(params).map(([key, value]) => ({ key, new: value || '""' }))} />
      </div>
    </div>
  );
}
