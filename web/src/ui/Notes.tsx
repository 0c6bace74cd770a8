import { Button, Text, Textarea } from "@mantine/core";
import { useForm } from "@mantine/form";

import { t } from "@/i18n";

import { openDialog } from "./dialogs";
import { FormDialog } from "./forms";
import { Panel } from "./layout";

interface NotesProps {
  text: string;
  /** Saves the text; leave it out if the user may not edit. */
  onSave?: (text: string) => Promise<unknown>;
}

function NotesDialog({ text, onSave }: Required<NotesProps>) {
  const form = useForm({ initialValues: { description: text } });
  return (
    <FormDialog
      title={t("Edit notes")}
      size="lg"
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => onSave(values.description)}
    >
      <Textarea label={t("Notes")} autosize minRows={8} maxRows={20} {...form.getInputProps("description")} />
    </FormDialog>
  );
}

/** The notes of a guest, a node or the cluster, as plain text. */
export function Notes({ text, onSave }: NotesProps) {
  const edit = onSave && (
    <Button variant="default" onClick={() => openDialog(<NotesDialog text={text} onSave={onSave} />)}>
      {t("Edit notes")}
    </Button>
  );
  return (
    <Panel title={t("Notes")} actions={edit}>
      <Text size="sm" c={text ? undefined : "dimmed"} style={{ whiteSpace: "pre-wrap", overflowWrap: "anywhere" }}>
        {text || t("No notes.")}
      </Text>
    </Panel>
  );
}
