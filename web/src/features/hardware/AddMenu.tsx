import { Button, Menu } from "@mantine/core";
import { IconChevronDown } from "@tabler/icons-react";

export type AddItem = [label: string, offered: boolean, onClick: () => void];

/** The menu of the devices that the user may add. */
export function AddMenu({ label: title, items }: { label: string; items: AddItem[] }) {
  const offered = items.filter(([, shown]) => shown);
  if (offered.length === 0) return null;
  return (
    <Menu>
      <Menu.Target>
        <Button variant="default" rightSection={<IconChevronDown size={14} aria-hidden />}>
          {title}
        </Button>
      </Menu.Target>
      <Menu.Dropdown>
        {offered.map(([label, , onClick]) => (
          <Menu.Item key={label} onClick={onClick}>
            {label}
          </Menu.Item>
        ))}
      </Menu.Dropdown>
    </Menu>
  );
}
