import { Button, NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, setOrDelete, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Loaded, Notes, openDialog, Page, PageTabs, Panel, Properties, toMib } from "@/ui";
import { BandwidthInput } from "@/ui/BandwidthInput";

import { Address } from "./Address";
import { Certificates } from "./Certificates";
import { ConfigBackups } from "./ConfigBackups";
import { changes, fieldName, type Options, type Setting, settingGroups, valueOf } from "./options";
import { TagColors } from "./TagColors";

function GroupDialog({ title, settings, options }: { title: string; settings: Setting[]; options: Options }) {
  const form = useForm({
    initialValues: Object.fromEntries(settings.map((setting) => [fieldName(setting), valueOf(options, setting)])),
  });
  // The server's error names an option. Show it at the changed field of that option, preferably a text field.
  const changed = settings.filter((setting) => form.isDirty(fieldName(setting)));
  const errorTargets = [...changed.filter(({ choices }) => choices), ...changed.filter(({ choices }) => !choices)];
  return (
    <FormDialog
      title={title}
      submitLabel={t("Save")}
      form={form}
      fields={Object.fromEntries(errorTargets.map((setting) => [setting.option, fieldName(setting)]))}
      onSubmit={(values) => api.put("/cluster/options", changes(options, settings, values))}
    >
      {settings.map((setting, index) => {
        const name = fieldName(setting);
        const props = {
          label: setting.label,
          description: setting.description,
          "data-autofocus": index === 0 || undefined,
          ...form.getInputProps(name),
        };
        if (setting.unit)
          return <BandwidthInput key={name} unit={setting.unit} placeholder={setting.unset} {...props} />;
        return setting.choices ? (
          <NativeSelect key={name} data={setting.choices.map(([value, label]) => ({ value, label }))} {...props} />
        ) : (
          <TextInput key={name} placeholder={setting.unset} {...props} />
        );
      })}
    </FormDialog>
  );
}

function shown(options: Options, setting: Setting): string | undefined {
  const value = valueOf(options, setting);
  if (setting.unit && value) return String(toMib(value, setting.unit));
  return setting.choices?.find(([choice]) => choice === value)?.[1] ?? (value || setting.unset);
}

function ClusterOptions() {
  const query = useGet<Options>("/cluster/options");
  const mayEdit = useCan()("/", "Sys.Modify");
  return (
    <>
      <Loaded query={query}>
        {(options) => {
          const saveNotes = (description: string) =>
            api.put("/cluster/options", { ...setOrDelete({ description }), digest: options.digest });
          return (
            <>
              <SimpleGrid cols={{ base: 1, md: 2 }}>
                {settingGroups().map((group) => (
                  <Panel
                    key={group.title}
                    title={group.title}
                    actions={
                      mayEdit && (
                        <Button
                          variant="default"
                          aria-label={`${t("Edit")}: ${group.title}`}
                          onClick={() => openDialog(<GroupDialog {...group} options={options} />)}
                        >
                          {t("Edit")}
                        </Button>
                      )
                    }
                  >
                    <Properties rows={group.settings.map((setting) => [setting.label, shown(options, setting)])} />
                  </Panel>
                ))}
                <TagColors options={options} mayEdit={mayEdit} />
              </SimpleGrid>
              <Notes text={options.description ?? ""} onSave={mayEdit ? saveNotes : undefined} />
            </>
          );
        }}
      </Loaded>
      <ConfigBackups />
    </>
  );
}

export default function SettingsPage({ tab }: { tab?: string }) {
  return (
    <Page title={t("Settings")} description={t("These options apply to all nodes of the cluster.")}>
      <PageTabs
        base="/settings"
        current={tab}
        tabs={[
          { id: "", label: t("Options"), content: <ClusterOptions /> },
          { id: "address", label: t("Address"), content: <Address /> },
          { id: "certificates", label: t("Certificates"), content: <Certificates /> },
        ]}
      />
    </Page>
  );
}
