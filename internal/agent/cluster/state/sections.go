package state

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// SectionEdit is one change of a section file. A file that cannot be parsed is never overwritten.
type SectionEdit struct {
	What, Key, Digest string
	// Change makes the edit. Check validates the file before the edit, with old nil, and after it.
	Change func(*pveconf.SectionFile) error
	Check  func(old, next []byte) error
}

// Apply returns the edited file.
func (e SectionEdit) Apply(old []byte) ([]byte, error) {
	if err := pveconf.CheckDigest(old, e.Digest); err != nil {
		return nil, err
	}
	if old == nil {
		old = []byte{} // the file does not exist yet
	}
	f, err := pveconf.ParseSections(old)
	if err != nil {
		return nil, InFile(e.Key, err)
	}
	if err := e.Check(nil, old); err != nil {
		return nil, InFile(e.Key, err)
	}
	if err := e.Change(&f); err != nil {
		return nil, err
	}
	next, err := f.Print()
	if err != nil {
		return nil, err
	}
	return next, e.Check(old, next)
}

// DecodeConfig returns a parsed file from the store cache, and its digest.
func DecodeConfig[T any](
	s storecache.Snapshot, key string, parse func([]byte) (T, error),
) (value T, digest string, err error) {
	rec, err := storecache.Decode(s, key, parse)
	kv, _ := s.Get(key)
	return rec.Value, pveconf.Digest(kv.Value), InFile(key, err)
}

// EditSections applies an edit to a section file in one transaction.
func EditSections(ctx context.Context, st store.Store, e SectionEdit) error {
	return EditFile(ctx, st, e.What, e.Key, e.Apply)
}

// EditSectionsAnd is [EditSections] that also sets key to value in the same transaction.
func EditSectionsAnd(ctx context.Context, st store.Store, e SectionEdit, key string, value []byte) error {
	return EditKeys(ctx, st, e.What, []string{e.Key, key}, func(old [][]byte) ([][]byte, error) {
		next, err := e.Apply(old[0])
		return [][]byte{next, value}, err
	})
}

// InFile attributes a validation error to the stored file under key, instead of to a request parameter.
func InFile(key string, err error) error {
	var inv *model.InvalidError
	if !errors.As(err, &inv) {
		return err
	}
	return &model.InvalidError{
		Param: strings.TrimPrefix(key, model.ConfigPrefix), Line: inv.Line,
		Msg: inv.Param + ": " + inv.Msg + "; fix this error before making other changes",
	}
}

// ApplyEdit applies an edit to a section, and validates the result with parse.
func ApplyEdit[T any](s *pveconf.Section, e api.Edit, parse func(pveconf.Section) (T, error)) error {
	out := *s
	for _, key := range e.Delete {
		if _, both := e.Set[key]; both {
			return model.Invalidf(key, "cannot be set and deleted at the same time")
		}
		out = out.Without(key)
	}
	for _, key := range SortedKeys(e.Set) {
		out = out.With(key, e.Set[key])
	}
	for _, o := range out.Options {
		if strings.ContainsAny(o.Value, "\r\n") {
			return model.Invalidf(o.Key, "must be a single line")
		}
	}
	if _, err := parse(WithoutLines(out)); err != nil {
		return err
	}
	*s = out
	return nil
}

// WithoutLines returns s without line numbers, so that errors name the request's parameter instead of a line of a file
// that has not been written yet.
func WithoutLines(s pveconf.Section) pveconf.Section {
	s.Line, s.Options = 0, slices.Clone(s.Options)
	for i := range s.Options {
		s.Options[i].Line = 0
	}
	return s
}

// SortedKeys returns the keys of m in order.
func SortedKeys(m map[string]string) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// FindSection returns the index of the section with that ID, or -1. An empty typ matches any type.
func FindSection(f pveconf.SectionFile, typ, id string) int {
	return slices.IndexFunc(f.Sections, func(s pveconf.Section) bool {
		return (typ == "" || s.Type == typ) && s.ID == id
	})
}

// APISections converts a file's sections to their form in the API.
func APISections(all []pveconf.Section, digest string) api.Sections {
	out := api.Sections{List: make([]api.Section, 0, len(all)), Digest: digest}
	for _, s := range all {
		out.List = append(out.List, APISection(s))
	}
	return out
}

// APISection converts a section to its form in the API.
func APISection(s pveconf.Section) api.Section {
	out := api.Section{Type: s.Type, ID: s.ID, Values: map[string]string{}}
	for _, o := range s.Options {
		out.Values[o.Key] = o.Value
	}
	return out
}

// Without returns a copy of m without key.
func Without(m map[string]string, key string) map[string]string {
	out := map[string]string{}
	for k, v := range m {
		if k != key {
			out[k] = v
		}
	}
	return out
}

// SectionText returns a section's type and options as text, independent of its position and comments.
func SectionText(s pveconf.Section) []byte {
	var b bytes.Buffer
	b.WriteString(s.Type + "\n")
	for _, o := range s.Options {
		b.WriteString(o.Key + " " + o.Value + "\n")
	}
	return b.Bytes()
}
