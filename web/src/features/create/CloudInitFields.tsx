import { Divider, NativeSelect, PasswordInput, SimpleGrid, Textarea, TextInput } from "@mantine/core";

import { t } from "@/i18n";
import { choices, withCurrent } from "@/ui";

import type { SectionProps } from "./bind";
import { AddressFields, AddressingField, DnsField, SshKeysField } from "./commonFields";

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
          data={withCurrent(sources, draft.userData)}
          {...input.text("userData")}
        />
        {connected && <AddressingField input={input} />}
      </SimpleGrid>
      {connected && draft.addressing === "static" && (
        <SimpleGrid cols={{ base: 1, xs: 3 }}>
          <AddressFields input={input} />
          <DnsField input={input} />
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
              placeholder={plan.defaultUser || t("The image's default user")}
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
          <SshKeysField input={input} generates={draft.source === "cloud"} />
        </>
      )}
    </>
  );
}
