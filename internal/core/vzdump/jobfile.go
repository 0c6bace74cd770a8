package vzdump

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// JobsFile holds the jobs of all types. Its name is relative to the configuration directory.
const JobsFile = "jobs.cfg"

// JobType is the section type of backup jobs.
const JobType = "vzdump"

// header matches every line that is meant to start a section.
var header = regexp.MustCompile(`^([^\s:#]+)[ \t]*:[ \t]*(.*?)[ \t]*$`)

// JobFile is the content of [JobsFile]. Each section is read by itself, so that a broken one does not affect the
// others, and an edit rewrites only the section that it changes. The zero value is an empty file.
type JobFile struct {
	blocks []block
}

// block is a section with the comments above it, or text outside of any section.
type block struct {
	text    string
	typ, id string
	section pveconf.Section
	// syntax says why the text cannot be read.
	syntax error
	// job is nil unless the block is the first backup job with its ID.
	job *Job
}

// ParseJobs fails only if data is not text.
func ParseJobs(data []byte) (JobFile, error) {
	data, err := textfile.Sections(data)
	if err != nil {
		return JobFile{}, err
	}
	lines := slices.Collect(strings.Lines(string(data)))
	var f JobFile
	seen := map[string]bool{}
	for start := 0; start < len(lines); {
		end := blockEnd(lines, start)
		b := readBlock(lines[start:end], start)
		if b.job != nil && seen[b.id] {
			b.job, b.syntax = nil, &model.InvalidError{
				Param: "section", Line: b.section.Line,
				Msg: "job " + b.id + " is already defined; rename or remove one of the two",
			}
		}
		seen[b.id] = seen[b.id] || b.job != nil
		f.blocks, start = append(f.blocks, b), end
	}
	return f, nil
}

func isHeader(line string) bool { return header.MatchString(strings.TrimSuffix(line, "\n")) }

// blockEnd returns the index of the next header, or of the comments directly above it.
func blockEnd(lines []string, start int) int {
	end := start
	for end < len(lines) && strings.HasPrefix(lines[end], "#") {
		end++
	}
	first := min(end+1, len(lines))
	for end = first; end < len(lines) && !isHeader(lines[end]); {
		end++
	}
	for end > first && strings.HasPrefix(lines[end-1], "#") {
		end--
	}
	return end
}

// readBlock reads lines that follow offset other lines.
func readBlock(lines []string, offset int) block {
	b := block{text: strings.Join(lines, "")}
	if i := slices.IndexFunc(lines, isHeader); i >= 0 {
		m := header.FindStringSubmatch(strings.TrimSuffix(lines[i], "\n"))
		b.typ, b.id, b.section.Line = strings.ToLower(m[1]), m[2], offset+i+1
	}
	parsed, err := pveconf.ParseSectionsWithLists([]byte(b.text), []string{ExcludePath})
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
		msg := strings.Replace(invalid.Msg, "dir: nas", JobType+": nightly", 1)
		if strings.HasPrefix(msg, "already set in line") { // that number counts from the block's start
			msg = "is set twice; remove one of the two"
		}
		b.syntax = &model.InvalidError{Param: invalid.Param, Line: offset + invalid.Line, Msg: msg}
	}
	if b.typ != JobType {
		if b.typ == RealmSyncType && b.syntax == nil {
			b.section = parsed.Sections[0]
		}
		return b
	}
	if b.syntax != nil {
		b.job = &Job{ID: b.id, Enabled: true, Err: b.syntax}
		return b
	}
	line := b.section.Line
	b.section = parsed.Sections[0]
	b.section.Line = line
	job := NewJob(b.id, valuesOf(b.section))
	job.Err = atLine(job.Err, func(key string) int {
		if i := slices.IndexFunc(b.section.Options, func(o pveconf.Option) bool { return o.Key == key }); i >= 0 {
			return offset + b.section.Options[i].Line
		}
		return line
	})
	b.job = &job
	return b
}

func valuesOf(s pveconf.Section) map[string]string {
	values, kinds := map[string]string{}, JobParams()
	for _, o := range s.Options {
		switch {
		case o.Key == "comment":
			values[o.Key] = s.Comment()
		case o.Value == "" && kinds[o.Key] == Boolean:
			values[o.Key] = "1"
		default:
			values[o.Key] = joinLines(values[o.Key], o.Value)
		}
	}
	return values
}

// Bytes returns the file's content.
func (f JobFile) Bytes() []byte {
	var out []byte
	for _, b := range f.blocks {
		out = append(out, b.text...)
	}
	return out
}

// Jobs returns the backup jobs in the file's order, including the invalid ones.
func (f JobFile) Jobs() (jobs []Job) {
	for _, b := range f.blocks {
		if b.job != nil {
			jobs = append(jobs, *b.job)
		}
	}
	return jobs
}

func (f JobFile) index(id string) (int, error) {
	if i := slices.IndexFunc(f.blocks, func(b block) bool { return b.job != nil && b.id == id }); i >= 0 {
		return i, nil
	}
	return -1, NoJob(id)
}

// NoJob returns the error for an unknown job. Clients match on its words.
func NoJob(id string) error {
	return model.Errorf(model.ErrNotFound, "backup job '%s' does not exist", id)
}

// Job returns one backup job, or model.ErrNotFound.
func (f JobFile) Job(id string) (Job, error) {
	i, err := f.index(id)
	if err != nil {
		return Job{}, err
	}
	return *f.blocks[i].job, nil
}

// Unreadable returns the errors that belong to no job.
func (f JobFile) Unreadable() (errs []error) {
	for _, b := range f.blocks {
		if b.job == nil && b.syntax != nil {
			errs = append(errs, b.syntax)
		}
	}
	return errs
}

// Ignored names the sections and settings that have no effect, with the reason.
func (f JobFile) Ignored() (warnings []string) {
	for _, b := range f.blocks {
		switch {
		case b.job != nil:
			for _, w := range b.job.Warnings {
				warnings = append(warnings, "job "+b.id+": "+w)
			}
		case b.typ == RealmSyncType:
			for _, loss := range b.section.UnknownKeys(
				"realm schedule enabled comment scope enable-new remove-vanished full purge",
			) {
				warnings = append(warnings, loss.Warning())
			}
		case b.typ != "" && b.syntax == nil:
			warnings = append(warnings, fmt.Sprintf("%s: %s has no effect: Sauh runs only jobs of type %s and %s",
				b.typ, b.id, JobType, RealmSyncType))
		}
	}
	return warnings
}

// CheckEdit returns the first error in a section of f, unless before has the same error.
func (f JobFile) CheckEdit(before JobFile) error {
	known := map[string]bool{}
	for _, b := range before.blocks {
		known[strings.TrimSpace(b.text)] = b.err() != nil
	}
	for _, b := range f.blocks {
		if err := b.err(); err != nil && !known[strings.TrimSpace(b.text)] {
			return err
		}
	}
	return nil
}

func (b block) err() error {
	if b.job != nil {
		return b.job.Err
	}
	return b.syntax
}

// Add appends a job. It returns model.ErrExists if a job of any type has its ID.
func (f *JobFile) Add(j Job) error {
	if err := f.CheckUnused(j.ID); err != nil {
		return err
	}
	b := block{typ: JobType, id: j.ID, section: pveconf.Section{Type: JobType, ID: j.ID}, job: &Job{}}
	if err := b.set(j); err != nil {
		return err
	}
	f.append(b)
	return nil
}

// Set replaces the settings of the job with j's ID.
func (f *JobFile) Set(j Job) error {
	i, err := f.index(j.ID)
	if err != nil {
		return err
	}
	if err := f.blocks[i].syntax; err != nil {
		return model.Errorf(model.ErrInvalid, "backup job '%s' cannot be read (%v); correct /etc/sauh/cluster/%s, or "+
			"remove the job", j.ID, err, JobsFile)
	}
	return f.blocks[i].set(j)
}

// Remove deletes a job with its comments.
func (f *JobFile) Remove(id string) error {
	i, err := f.index(id)
	if err == nil {
		f.blocks = slices.Delete(f.blocks, i, i+1)
	}
	return err
}

// RemoveGuest removes a guest from the lists of all jobs, and deletes the jobs that have no other guest.
func (f *JobFile) RemoveGuest(id model.VMID) error {
	without := func(ids []model.VMID) string {
		var words []string
		for _, other := range ids {
			if other != id {
				words = append(words, other.String())
			}
		}
		return strings.Join(words, ",")
	}
	var errs []error
	for _, j := range f.Jobs() {
		switch {
		case slices.Contains(j.VMIDs, 0), slices.Contains(j.Exclude, 0): // a list with an invalid ID stays as written
		case slices.Equal(j.VMIDs, []model.VMID{id}):
			errs = append(errs, f.Remove(j.ID))
		case slices.Contains(j.VMIDs, id):
			errs = append(errs, f.Set(j.Changed(map[string]string{"vmid": without(j.VMIDs)}, nil)))
		case slices.Contains(j.Exclude, id):
			errs = append(errs, f.Set(j.Changed(map[string]string{"exclude": without(j.Exclude)}, nil)))
		}
	}
	return errors.Join(errs...)
}

// set rewrites the lines of the settings in which j differs from the block's job.
func (b *block) set(j Job) error {
	if paths := j.Values[ExcludePath]; textfile.PlainSpaces(paths) != paths {
		return model.Invalidf(ExcludePath, "%s cannot store special spaces or invisible characters; match them with *",
			JobsFile)
	}
	s, err := b.section, error(nil)
	for key := range b.job.Values {
		if j.Values[key] == "" {
			s = s.Without(key)
		}
	}
	for _, key := range slices.Concat([]string{"comment", "schedule"}, slices.Sorted(maps.Keys(j.Values))) {
		switch value := j.Values[key]; {
		case value == b.job.Values[key] || value == "":
		case key == "comment":
			if s, err = s.WithComment(value); err != nil {
				return err
			}
		case key == ExcludePath:
			s = s.Without(key)
			for path := range strings.SplitSeq(value, "\n") {
				s.Options = append(s.Options, pveconf.Option{Key: key, Value: path})
			}
		default:
			s = s.With(key, value)
		}
	}
	text, err := pveconf.SectionFile{Sections: []pveconf.Section{s}}.Print()
	if err != nil {
		return err
	}
	b.text, b.section, b.job = string(text)+trailer(b.text), s, &j
	return nil
}

// trailer returns the blank lines and comments at the end of text.
func trailer(text string) string {
	lines := slices.Collect(strings.Lines(text))
	end := len(lines)
	for end > 0 && (lines[end-1] == "\n" || strings.HasPrefix(strings.TrimSpace(lines[end-1]), "#")) {
		end--
	}
	return strings.Join(lines[end:], "")
}
