import { ActionIcon, type MantineColorScheme, Menu, useMantineColorScheme } from "@mantine/core";
import { IconCheck, IconLanguage, IconContrast } from "@tabler/icons-react";

import { type Language, language, languages, setLanguage, t } from "@/i18n";

function Choice({ label, chosen, onClick }: { label: string; chosen: boolean; onClick: () => void }) {
  return (
    <Menu.Item onClick={onClick} aria-current={chosen} rightSection={chosen && <IconCheck size={14} aria-hidden />}>
      {label}
    </Menu.Item>
  );
}

/** The menus for the theme and the language. Both are stored in the browser. */
export function Preferences() {
  const { colorScheme, setColorScheme } = useMantineColorScheme();
  const schemes: [MantineColorScheme, string][] = [
    ["auto", t("System")],
    ["light", t("Light")],
    ["dark", t("Dark")],
  ];
  return (
    <>
      <Menu width={150}>
        <Menu.Target>
          <ActionIcon size={32} aria-label={t("Theme")}>
            <IconContrast size={18} aria-hidden />
          </ActionIcon>
        </Menu.Target>
        <Menu.Dropdown>
          {schemes.map(([scheme, label]) => (
            <Choice key={scheme} label={label} chosen={scheme === colorScheme} onClick={() => setColorScheme(scheme)} />
          ))}
        </Menu.Dropdown>
      </Menu>
      <Menu width={190}>
        <Menu.Target>
          <ActionIcon size={32} aria-label={t("Language")}>
            <IconLanguage size={18} aria-hidden />
          </ActionIcon>
        </Menu.Target>
        <Menu.Dropdown>
          {(Object.entries(languages) as [Language, string][]).map(([code, label]) => (
            <Choice key={code} label={label} chosen={code === language()} onClick={() => setLanguage(code)} />
          ))}
        </Menu.Dropdown>
      </Menu>
    </>
  );
}
