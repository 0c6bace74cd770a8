import { NativeSelect, SegmentedControl, Select, SimpleGrid } from "@mantine/core";

import { osTypes } from "@/features/hardware/labels";
import { t } from "@/i18n";
import { choices, guestChoices, Notice, TextLink } from "@/ui";

import type { SectionProps } from "./bind";
import { ImageField } from "./ImageField";

function TemplateFields({ plan: { draft, cloning }, input, created }: SectionProps) {
  return (
    <>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <Select
          label={t("Template")}
          placeholder={t("Select a template")}
          searchable
          data={guestChoices(cloning.templates)}
          disabled={created}
          {...input.text("template")}
          value={draft.template || null}
        />
        {cloning.template && (
          <NativeSelect
            label={t("Mode")}
            description={
              draft.mode === "full" ? t("Copies the disks.") : t("Shares the template's disks and stores only changes.")
            }
            data={choices({ ...(cloning.mayLink && { linked: t("Linked clone") }), full: t("Full clone") })}
            disabled={created}
            {...input.text("mode")}
          />
        )}
      </SimpleGrid>
      {cloning.templates.length === 0 && (
        <Notice title={t("No templates yet")}>
          {t("Set up a VM, shut it down, and choose Convert to template in its menu.")}{" "}
          <TextLink to="/guests">{t("Open the guest list")}</TextLink>
        </Notice>
      )}
    </>
  );
}

function ImageFields({ plan, input }: SectionProps) {
  const { draft, catalog, cloudImages, isoImages } = plan;
  return (
    <>
      {draft.source !== "none" && (
        <ImageField
          catalog={catalog}
          stored={{ [t("Cloud images")]: cloudImages, [t("ISO images")]: isoImages }}
          {...input.text("image")}
        />
      )}
      <NativeSelect label={t("Operating system")} data={choices(osTypes())} {...input.text("ostype")} />
    </>
  );
}

export function SourceFields(props: SectionProps) {
  const { value, onChange } = props.input.text("source");
  return (
    <>
      <SegmentedControl
        aria-label={t("Source")}
        fullWidth
        data={choices({ cloud: t("Image"), template: t("Template"), none: t("No media") })}
        disabled={props.created}
        value={value === "iso" ? "cloud" : value}
        onChange={onChange}
      />
      {value === "template" ? <TemplateFields {...props} /> : <ImageFields {...props} />}
    </>
  );
}
