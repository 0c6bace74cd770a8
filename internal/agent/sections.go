package agent

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// sectionEdit is one change of a section file. A file that cannot be read is not written over.
type sectionEdit struct {
	what, key, digest string
	// change does it. check judges the file before, with old nil, and after.
	change func(*pveconf.SectionFile) error
	check  func(old, next []byte) error
}

// apply is the file with the change made.
func (e sectionEdit) apply(old []byte) ([]byte, error) {
	if err := pveconf.CheckDigest(old, e.digest); err != nil {
		return nil, err
	}
	if old == nil {
		old = []byte{} // there is none yet
	}
	f, err := pveconf.ParseSections(old)
	if err != nil {
		return nil, inFile(e.key, err)
	}
	if err := e.check(nil, old); err != nil {
		return nil, inFile(e.key, err)
	}
	if err := e.change(&f); err != nil {
		return nil, err
	}
	next, err := f.Print()
	if err != nil {
		return nil, err
	}
	return next, e.check(old, next)
}

// decodeKept is a file of the mirror that was read, and its digest.
func decodeKept[T any](s mirror.Snapshot, key string, parse func([]byte) (T, error)) (value T, digest string, err error) {
	rec, err := mirror.Decode(s, key, parse)
	kv, _ := s.Get(key)
	return rec.Value, pveconf.Digest(kv.Value), inFile(key, err)
}

func editSections(ctx context.Context, st store.Store, e sectionEdit) error {
	return editFile(ctx, st, e.what, e.key, e.apply)
}

// editSectionsAnd has another key say value in the same transaction.
func editSectionsAnd(ctx context.Context, st store.Store, e sectionEdit, key string, value []byte) error {
	return editKeys(ctx, st, e.what, []string{e.key, key}, func(old [][]byte) ([][]byte, error) {
		next, err := e.apply(old[0])
		return [][]byte{next, value}, err
	})
}

// inFile names the file whose line cannot be read; that is no parameter of the person who asks.
func inFile(key string, err error) error {
	var inv *model.InvalidError
	if !errors.As(err, &inv) {
		return err
	}
	return &model.InvalidError{
		Param: strings.TrimPrefix(key, model.ConfigPrefix), Line: inv.Line, Msg: inv.Param + ": " + inv.Msg + "; mend it first, until then nothing is changed",
	}
}

// apply makes the edit in a section and has one that results read by parse.
func apply[T any](s *pveconf.Section, e api.Edit, parse func(pveconf.Section) (T, error)) error {
	out := *s
	for _, key := range e.Delete {
		if _, both := e.Set[key]; both {
			return model.Invalidf(key, "it cannot be set and deleted at once")
		}
		out = out.Without(key)
	}
	for _, key := range sortedKeys(e.Set) {
		out = out.With(key, e.Set[key])
	}
	for _, o := range out.Options {
		if strings.ContainsAny(o.Value, "\r\n") {
			return model.Invalidf(o.Key, "must stand on one line")
		}
	}
	if _, err := parse(withoutLines(out)); err != nil {
		return err
	}
	*s = out
	return nil
}

// withoutLines is a section that somebody asks for: what is wrong with it is the parameter that was given, not a line of a file that nobody has seen yet.
func withoutLines(s pveconf.Section) pveconf.Section {
	s.Line, s.Options = 0, slices.Clone(s.Options)
	for i := range s.Options {
		s.Options[i].Line = 0
	}
	return s
}

func sortedKeys(m map[string]string) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// findSection is where the section with that id is, -1 for nowhere; typ "" is any.
func findSection(f pveconf.SectionFile, typ, id string) int {
	return slices.IndexFunc(f.Sections, func(s pveconf.Section) bool { return (typ == "" || s.Type == typ) && s.ID == id })
}

// apiSections are a file's sections for the API.
func apiSections(all []pveconf.Section, digest string) api.Sections {
	out := api.Sections{List: make([]api.Section, 0, len(all)), Digest: digest}
	for _, s := range all {
		out.List = append(out.List, apiSection(s))
	}
	return out
}

func apiSection(s pveconf.Section) api.Section {
	out := api.Section{Type: s.Type, ID: s.ID, Values: map[string]string{}}
	for _, o := range s.Options {
		out.Values[o.Key] = o.Value
	}
	return out
}

func without(m map[string]string, key string) map[string]string {
	out := map[string]string{}
	for k, v := range m {
		if k != key {
			out[k] = v
		}
	}
	return out
}

// sectionText is what a section says, wherever it stands and whatever is remarked there.
func sectionText(s pveconf.Section) []byte {
	var b bytes.Buffer
	b.WriteString(s.Type + "\n")
	for _, o := range s.Options {
		b.WriteString(o.Key + " " + o.Value + "\n")
	}
	return b.Bytes()
}
