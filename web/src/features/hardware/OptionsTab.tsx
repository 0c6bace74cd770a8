import { type Guest, guestAcl, isContainer, useCan, useIsRoot } from "@/api";
import { t } from "@/i18n";
import { Loaded, Panel, plainChoices } from "@/ui";

import { useDiskStorages, useFiles } from "./choices";
import { advancedContainerOptions, containerOptions } from "./container/options";
import { Editor } from "./Editor";
import { advancedOptions, generalOptions, onbootOptions, type Option, startOptions } from "./options";
import { usePending, versions, type Versions } from "./pending";
import { PendingNotice, type Setting, SettingsTable } from "./SettingsTable";

function Options({ guest, state }: { guest: Guest; state: Versions }) {
  const can = useCan();
  const root = useIsRoot();
  const storages = plainChoices(useDiskStorages(guest.node).map(({ value }) => value));
  const snippets = useFiles("snippets", guest.node).files;
  const allowed = ({ key, needs = "Options" }: Option) => {
    if (needs === "nobody") return false;
    if (needs === "root") return root;
    // The startup order can delay the node's other guests.
    if (key === "startup" && !can("/", "Sys.Modify")) return false;
    return can(guestAcl(guest), needs === "PowerMgmt" || needs === "Allocate" ? `VM.${needs}` : `VM.Config.${needs}`);
  };
  const settings = (options: Option[]): Setting[] =>
    options
      .filter(({ key, needs }) => needs !== "root" || root || state.current[key] || state.next[key])
      .map((option) => ({
        label: option.label,
        keys: [option.key],
        summary: option.summary,
        allowed: allowed(option),
        editor: <Editor guest={guest} title={option.label} fields={option.fields} />,
      }));
  const container = isContainer(guest);
  const groups = [
    { label: t("General"), settings: settings(container ? containerOptions() : generalOptions()) },
    { label: t("Startup"), settings: settings(container ? onbootOptions() : startOptions()) },
    {
      label: t("Advanced"),
      settings: settings(
        container ? advancedContainerOptions(state.next, snippets, root) : advancedOptions(storages, snippets),
      ),
    },
  ];
  return (
    <>
      <PendingNotice settings={groups.flatMap((group) => group.settings)} versions={state} />
      {groups.map((group) => (
        <Panel key={group.label} title={group.label} flush>
          <SettingsTable guest={guest} versions={state} {...group} />
        </Panel>
      ))}
    </>
  );
}

export default function OptionsTab({ guest }: { guest: Guest }) {
  return <Loaded query={usePending(guest)}>{(rows) => <Options guest={guest} state={versions(rows)} />}</Loaded>;
}
