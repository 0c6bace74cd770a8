import { Divider, NativeSelect, PasswordInput, SimpleGrid, Textarea, TextInput } from "@mantine/core";

import { t } from "@/i18n";
import { choices, including } from "@/ui";

import type { SectionProps } from "./bind";

export function CloudInitFields({ plan, input }: SectionProps) {
  const { draft } = plan;
  const connected = draft.bridge !== "";
  const sources = [
    ...choices({ "": t("User, password and SSH keys"), ...(plan.snippetStorage && { text: t("Enter user data") }) }),
    ...plan.snippets.map(({ value, label }) => ({ value, label })),
  ];
  return (
    <>
      <Divider label="Cloud-init" labelPosition="left" />
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NativeSelect
          label={t("User data")}
          description={draft.userData && t("It must set up the users, SSH keys and host name.")}
          data={including(sources, draft.userData)}
          {...input.text("userData")}
        />
        {connected && (
          <NativeSelect
            label="IPv4"
            data={choices({ dhcp: "DHCP", static: t("Static") })}
            {...input.text("addressing")}
          />
        )}
      </SimpleGrid>
      {connected && draft.addressing === "static" && (
        <SimpleGrid cols={{ base: 1, xs: 3 }}>
          <TextInput label={t("IP address")} placeholder="192.0.2.10/24" {...input.text("ip")} />
          <TextInput label={t("Gateway")} placeholder={t("Optional")} {...input.text("gw")} />
          <TextInput label={t("DNS servers")} placeholder={t("The node's servers")} {...input.text("nameserver")} />
        </SimpleGrid>
      )}
      {draft.userData === "text" && (
        <Textarea
          label={t("Content of the user data")}
          description={t("Saved as a snippet on {{storage}}, where other users of that storage can read it.", {
            storage: plan.snippetStorage ?? "",
          })}
          rows={8}
          spellCheck={false}
          styles={{ input: { fontFamily: "var(--mantine-font-family-monospace)" } }}
          {...input.text("userText")}
        />
      )}
      {draft.userData === "" && (
        <>
          <SimpleGrid cols={2}>
            <TextInput
              label={t("User name")}
              placeholder={t("The image's default user")}
              autoComplete="off"
              {...input.text("ciuser")}
            />
            <PasswordInput
              label={t("Password")}
              placeholder={plan.cloning.config.cipassword ? t("As in the template") : t("None")}
              autoComplete="new-password"
              {...input.text("cipassword")}
            />
          </SimpleGrid>
          <Textarea
            label={t("SSH public keys")}
            placeholder={t("One key per line")}
            rows={3}
            spellCheck={false}
            styles={{ input: { wordBreak: "break-all" } }}
            {...input.text("sshkeys")}
          />
        </>
      )}
    </>
  );
}
