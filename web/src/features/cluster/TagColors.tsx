import { ActionIcon, Button, Group, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconTrash } from "@tabler/icons-react";

import { api } from "@/api";
import { t } from "@/i18n";
import { checkTag, FormDialog, openDialog, Panel, Tags } from "@/ui";

import { changes, fieldName, type Options, valueOf } from "./options";

const colorMap = { option: "tag-style", part: "color-map", label: "" };

/** The entries of color-map. The UI does not use the optional text color, but keeps it. */
function colorsOf(options: Options) {
  const entries = valueOf(options, colorMap).split(";").filter(Boolean);
  return entries.map((entry) => {
    const [tag = "", color, text = ""] = entry.split(":");
    return { tag, color: `#${color}`, text };
  });
}

function TagColorsDialog({ options }: { options: Options }) {
  const form = useForm({
    initialValues: { colors: colorsOf(options) },
    validate: { colors: { tag: checkTag } },
  });
  return (
    <FormDialog
      title={t("Tag colors")}
      submitLabel={t("Save")}
      form={form}
      onSubmit={({ colors }) => {
        const map = colors
          .map(({ tag, color, text }) => [tag, color.slice(1), text].filter(Boolean).join(":"))
          .join(";");
        return api.put("/cluster/options", changes(options, [colorMap], { [fieldName(colorMap)]: map }));
      }}
    >
      {form.values.colors.map((_, index) => (
        // oxlint-disable-next-line react/no-array-index-key -- the form addresses its rows by index
        <Group key={index} gap={8} align="flex-start" wrap="nowrap">
          <TextInput
            aria-label={t("Tag")}
            placeholder={t("Tag")}
            flex={1}
            {...form.getInputProps(`colors.${index}.tag`)}
          />
          <TextInput aria-label={t("Color")} type="color" w={64} {...form.getInputProps(`colors.${index}.color`)} />
          <ActionIcon aria-label={t("Remove")} mt={2} onClick={() => form.removeListItem("colors", index)}>
            <IconTrash size={15} aria-hidden />
          </ActionIcon>
        </Group>
      ))}
      <Group>
        <Button
          variant="default"
          onClick={() => form.insertListItem("colors", { tag: "", color: "#1c7ed6", text: "" })}
        >
          {t("Add color")}
        </Button>
      </Group>
    </FormDialog>
  );
}

export function TagColors({ options, mayEdit }: { options: Options; mayEdit: boolean }) {
  const tags = colorsOf(options).map(({ tag }) => tag);
  const edit = mayEdit && (
    <Button
      variant="default"
      aria-label={`${t("Edit")}: ${t("Tag colors")}`}
      onClick={() => openDialog(<TagColorsDialog options={options} />)}
    >
      {t("Edit")}
    </Button>
  );
  return (
    <Panel title={t("Tag colors")} actions={edit}>
      <Tags tags={tags.join(";")} />
      <Text size="sm" c="dimmed" mt={tags.length > 0 ? "xs" : 0}>
        {t("Tags without a color of their own get one from their name.")}
      </Text>
    </Panel>
  );
}
