import { NativeSelect, SegmentedControl, Select, SimpleGrid } from "@mantine/core";

import { osTypes } from "@/features/hardware/labels";
import { t } from "@/i18n";
import { choices, ErrorNotice, guestChoices, Notice, TextLink } from "@/ui";

import type { SectionProps } from "./bind";
import { StorageLink } from "./commonFields";
import type { Plan } from "./usePlan";

function NoImages({ plan: { draft, images } }: { plan: Plan }) {
  const iso = draft.source === "iso";
  const [storage] = images.storages;
  const title = iso ? t("No ISO images yet") : t("No cloud images yet");
  if (!storage) {
    return (
      <Notice title={title}>
        {iso ? t("First allow ISO images on a storage.") : t("First allow import images on a storage.")}{" "}
        <TextLink to="/storage">{t("Open the storage list")}</TextLink>
      </Notice>
    );
  }
  return (
    <Notice title={title}>
      {iso
        ? t("Upload one to a storage, or let the storage download it from a URL.")
        : t(
            "Upload your distribution's qcow2 or raw image to a storage, or let the storage download it from a URL.",
          )}{" "}
      <StorageLink storage={storage} />
    </Notice>
  );
}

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
  const { draft, images } = plan;
  const needsImage = draft.source !== "none";
  return (
    <>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {needsImage && (
          <Select
            key={draft.source}
            label={draft.source === "iso" ? t("ISO image") : t("Cloud image")}
            placeholder={images.loading ? t("Loading") : t("Select an image")}
            searchable
            nothingFoundMessage={images.files.length > 0 && t("Nothing matches your search.")}
            data={images.files.map(({ value, label }) => ({ value, label }))}
            {...input.text("image")}
            value={draft.image || null}
          />
        )}
        <NativeSelect label={t("Operating system")} data={choices(osTypes())} {...input.text("ostype")} />
      </SimpleGrid>
      {needsImage && images.error && <ErrorNotice title={t("Cannot list all images")} error={images.error} />}
      {needsImage && !images.loading && !images.error && images.files.length === 0 && <NoImages plan={plan} />}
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
        data={choices({ iso: "ISO", cloud: t("Cloud image"), template: t("Template"), none: t("No media") })}
        disabled={props.created}
        {...{ value, onChange }}
      />
      {value === "template" ? <TemplateFields {...props} /> : <ImageFields {...props} />}
    </>
  );
}
