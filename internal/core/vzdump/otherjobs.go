package vzdump

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// RealmSyncType is the section type of the jobs that synchronize realms. They share [JobsFile] with backup jobs.
const RealmSyncType = "realm-sync"

// Sections returns the readable sections of a type.
func (f JobFile) Sections(typ string) (sections []pveconf.Section) {
	for _, b := range f.blocks {
		seen := slices.ContainsFunc(sections, func(s pveconf.Section) bool { return s.ID == b.id })
		if b.typ == typ && b.syntax == nil && !seen {
			sections = append(sections, b.section)
		}
	}
	return sections
}

// Section returns one of [JobFile.Sections], or model.ErrNotFound.
func (f JobFile) Section(typ, id string) (pveconf.Section, error) {
	for _, s := range f.Sections(typ) {
		if s.ID == id {
			return s, nil
		}
	}
	return pveconf.Section{}, model.Errorf(model.ErrNotFound, "%s job '%s' does not exist", typ, id)
}

// CheckUnused returns model.ErrExists if a job of any type has the ID.
func (f JobFile) CheckUnused(id string) error {
	if slices.ContainsFunc(f.blocks, func(b block) bool { return b.id == id }) {
		return model.Errorf(model.ErrExists, "Job '%s' already exists", id)
	}
	return nil
}

// PutSection replaces or appends a section that is not a backup job.
func (f *JobFile) PutSection(s pveconf.Section) error {
	text, err := pveconf.SectionFile{Sections: []pveconf.Section{s}}.Print()
	if err != nil {
		return err
	}
	b := block{text: string(text), typ: s.Type, id: s.ID, section: s}
	if i := slices.IndexFunc(f.blocks, func(o block) bool { return o.typ == s.Type && o.id == s.ID }); i >= 0 {
		b.text += trailer(f.blocks[i].text)
		f.blocks[i] = b
		return nil
	}
	f.append(b)
	return nil
}

// RemoveSection deletes a section with its comments.
func (f *JobFile) RemoveSection(typ, id string) error {
	_, err := f.Section(typ, id)
	if err == nil {
		f.blocks = slices.DeleteFunc(f.blocks, func(b block) bool { return b.typ == typ && b.id == id })
	}
	return err
}

func (f *JobFile) append(b block) {
	if n := len(f.blocks); n > 0 {
		f.blocks[n-1].text = strings.TrimRight(f.blocks[n-1].text, "\n") + "\n\n"
	}
	f.blocks = append(f.blocks, b)
}
