package haadmin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cluster/store"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/host/wait"
)

// fenceDrivers operates the methods of ha/fence.cfg; *fencing.Fencer implements it.
type fenceDrivers interface {
	// Methods returns a node's methods and their grades, without contacting a device.
	Methods(node string) ([]fence.Result, error)
	// Test tests each method against a running node and records the results. If powerOff is set, it really powers the
	// node off.
	Test(ctx context.Context, node string, powerOff bool) ([]corefence.TestResult, error)
}

// FenceDevicesDeps are the dependencies of [FenceDevices].
type FenceDevicesDeps struct {
	Store   store.Store
	Cache   *storecache.Cache
	Roster  state.Roster
	Drivers fenceDrivers
}

// FenceDevices manages ha/fence.cfg and its devices. It implements api.HAFencing.
type FenceDevices struct{ FenceDevicesDeps }

// NewFenceDevices returns a new [FenceDevices]. It starts nothing.
func NewFenceDevices(d FenceDevicesDeps) *FenceDevices {
	return &FenceDevices{FenceDevicesDeps: d}
}

const FenceSecretKey = model.ConfigPrefix + "priv/fence/"

// FenceFile implements api.HAFencing.
func (h *FenceDevices) FenceFile(context.Context) (api.HAFenceFile, error) {
	kv, _ := h.Cache.Snapshot().Get(state.FenceCfgKey)
	out := api.HAFenceFile{Text: string(kv.Value), Digest: pveconf.Digest(kv.Value)}
	// otherwise return only the text, which the user needs to fix the file
	if file, err := pveconf.ParseSections(kv.Value); err == nil {
		for _, s := range file.Sections {
			out.Devices = append(out.Devices, api.HAFenceDevice{
				Type: s.Type, ID: s.ID, Values: state.APISection(s).Values,
			})
		}
	}
	return out, nil
}

// ValidateFile refuses unusable methods, because one that is silently ignored is worse than none.
func (h *FenceDevices) ValidateFile(old, next []byte) error {
	all, err := pveconf.ParseFence(next)
	if err != nil || old == nil {
		return err
	}
	for _, m := range all {
		if m.Unsupported != "" {
			return &model.InvalidError{Param: "type", Line: m.Section.Line, Msg: m.Unsupported}
		}
	}
	var members []string
	for _, n := range h.Roster.Nodes() {
		members = append(members, n.Name)
	}
	before, _ := pveconf.ParseFence(old) // methods of removed nodes must not block other changes
	for _, m := range before {
		members = append(members, slices.DeleteFunc(m.Nodes, func(n string) bool {
			return slices.Contains(members, n)
		})...)
	}
	if err := pveconf.FenceNodes(all, members); err != nil {
		return err
	}
	storages, err := storecache.Decode(h.Cache.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
	if err != nil {
		return err
	}
	return pveconf.FenceStorages(all, storageNames(storages.Value))
}

func storageNames(all []pveconf.Storage) []string {
	names := make([]string, len(all))
	for i, s := range all {
		names[i] = s.ID
	}
	return names
}

// SetFenceFile implements api.HAFencing.
func (h *FenceDevices) SetFenceFile(ctx context.Context, text, digest string) error {
	file, err := textfile.Sections([]byte(text))
	if err == nil {
		err = h.ValidateFile([]byte{}, file)
	}
	if err != nil {
		return textfile.Explain(file, err)
	}
	return state.EditFile(ctx, h.Store, "update ha/fence.cfg", state.FenceCfgKey, func(old []byte) ([]byte, error) {
		return file, pveconf.CheckDigest(old, digest)
	})
}

func noMethod(id string) error {
	return model.Errorf(model.ErrNotFound, "no such fencing method '%s'; run `sauh ha fence list` to list methods", id)
}

func (h *FenceDevices) fenceEdit(what, digest string, change func(*pveconf.SectionFile) error) state.SectionEdit {
	return state.SectionEdit{What: what, Key: state.FenceCfgKey, Digest: digest, Change: change, Check: h.ValidateFile}
}

// SetFenceMethod implements api.HAFencing. The method and its password are written atomically, so a fence test never
// sees only one of them.
func (h *FenceDevices) SetFenceMethod(ctx context.Context, id api.Section, e api.Edit, secret string) error {
	if secret == "" {
		if err := h.checkPasswordFile(ctx, e.Set["password-file"]); err != nil {
			return err
		}
		return state.EditSections(ctx, h.Store, h.methodEdit(id, e))
	}
	file, err := SecretFile(id.ID, secret)
	switch {
	case err != nil:
		return err
	case file == nil:
		return model.Invalidf("secret", "must not be empty")
	}
	set := map[string]string{"password-file": strings.TrimPrefix(FenceSecretKey, model.ConfigPrefix) + id.ID}
	for key, value := range e.Set {
		if key == "password-file" && value != set[key] {
			return model.Invalidf(key, "a password supplied with the method is stored in %s; omit this key", set[key])
		}
		set[key] = value
	}
	e.Set = set
	return state.EditSectionsAnd(ctx, h.Store, h.methodEdit(id, e), FenceSecretKey+id.ID, file)
}

func (h *FenceDevices) methodEdit(id api.Section, e api.Edit) state.SectionEdit {
	return h.fenceEdit("update fencing method "+id.ID, e.Digest, func(f *pveconf.SectionFile) error {
		i := state.FindSection(*f, "", id.ID)
		switch {
		case i < 0 && id.Type == "":
			return noMethod(id.ID)
		case i < 0:
			f.Sections = append(f.Sections, pveconf.Section{Type: id.Type, ID: id.ID})
			i = len(f.Sections) - 1
		case id.Type != "" && id.Type != f.Sections[i].Type:
			return model.Invalidf("type", "%s already exists with type %s; remove it first, or choose another name",
				id.ID, f.Sections[i].Type)
		}
		return state.ApplyEdit(&f.Sections[i], e, h.parseUsableMethod)
	})
}

// checkPasswordFile returns an error if path is set and no such configuration file exists.
func (h *FenceDevices) checkPasswordFile(ctx context.Context, path string) error {
	if path == "" {
		return nil
	}
	kv, err := state.Read(ctx, h.Store, model.ConfigPrefix+path)
	if err == nil && kv.ModRevision == 0 {
		return model.Invalidf("password-file",
			"file %s does not exist; supply the password with --password-stdin instead", path)
	}
	return err
}

// parseUsableMethod parses one method, and refuses unknown nodes and unusable storages.
func (h *FenceDevices) parseUsableMethod(s pveconf.Section) (pveconf.FenceMethod, error) {
	m, err := pveconf.FenceFromSection(s)
	switch {
	case err != nil:
		return m, err
	case m.Unsupported != "":
		return m, model.Invalidf("type", "%s", m.Unsupported)
	}
	if m.Type == pveconf.FenceCeph {
		storages, err := storecache.Decode(h.Cache.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
		if err != nil {
			return m, err
		}
		if err := pveconf.FenceStorages([]pveconf.FenceMethod{m}, storageNames(storages.Value)); err != nil {
			return m, err
		}
		usable := fencing.UsableRBD(storages.Value)
		if !slices.ContainsFunc(m.Storages, func(s string) bool { return slices.Contains(usable, s) }) {
			return m, model.Invalidf("storages", "%s", fence.NoRBD(m.Storages))
		}
	}
	key := "node"
	if _, listed := s.Get("nodes"); listed {
		key = "nodes"
	}
	for _, n := range m.Nodes {
		if _, err := h.Roster.Node(n); err != nil {
			return m, model.Invalidf(key, "%s", err)
		}
	}
	return m, nil
}

// RemoveFenceMethod implements api.HAFencing.
func (h *FenceDevices) RemoveFenceMethod(ctx context.Context, id string) error {
	password := ""
	err := state.EditSections(ctx, h.Store, h.fenceEdit("remove fencing method "+
		id, "", func(f *pveconf.SectionFile) error {
		i := state.FindSection(*f, "", id)
		if i < 0 {
			return noMethod(id)
		}
		password, _ = f.Sections[i].Get("password-file")
		f.Sections = slices.Delete(f.Sections, i, i+1)
		if slices.ContainsFunc(f.Sections, func(s pveconf.Section) bool {
			p, _ := s.Get("password-file")
			return p == password
		}) {
			password = "" // another method uses it too
		}
		return nil
	}))
	name, inFenceDir := strings.CutPrefix(model.ConfigPrefix+password, FenceSecretKey)
	if err != nil || !inFenceDir || name == "" {
		return err // a file elsewhere may have other uses
	}
	if err := h.SetFenceSecret(ctx, name, ""); err != nil {
		return fmt.Errorf("%s was removed, but its password file %s could not be deleted: %w", id, password, err)
	}
	return nil
}

// maxSecret is more than any BMC's password.
const maxSecret = 256

// SetFenceSecret implements api.HAFencing.
func (h *FenceDevices) SetFenceSecret(ctx context.Context, name, secret string) error {
	file, err := SecretFile(name, secret)
	if err != nil {
		return err
	}
	return state.EditRecord(ctx, h.Store, "update password file priv/fence/"+name, FenceSecretKey+name,
		func([]byte) ([]byte, error) { return file, nil })
}

// SecretFile returns the content of a password file, or nil for an empty password.
func SecretFile(name, secret string) ([]byte, error) {
	if !IsLabel(name) || name == "" || strings.Trim(name, ".") == "" {
		return nil, model.Invalidf("name",
			"%q is not a valid password file name; use letters, digits, '-', '_' and '.'", name)
	}
	secret = strings.TrimRight(secret, "\r\n")
	switch {
	case len(secret) > maxSecret || strings.ContainsAny(secret, "\r\n"):
		return nil, model.Invalidf("secret", "the password must be a single line of at most %d characters", maxSecret)
	case secret == "":
		return nil, nil
	}
	return []byte(secret + "\n"), nil
}

// FenceMethods implements api.HAFencing.
func (h *FenceDevices) FenceMethods(context.Context) ([]api.HAFenceMethod, error) {
	out := []api.HAFenceMethod{}
	for _, n := range h.Roster.Hosts() {
		methods, err := h.MethodsOf(n.Name)
		if err != nil {
			return nil, err
		}
		out = append(out, methods...)
	}
	return out, nil
}

// MethodsOf returns a node's methods and their last test results.
func (h *FenceDevices) MethodsOf(node string) ([]api.HAFenceMethod, error) {
	methods, err := h.Drivers.Methods(node)
	if err != nil {
		return nil, err
	}
	tests, _ := fencing.TestResultsOf(h.Cache.Snapshot(), node)
	out := make([]api.HAFenceMethod, 0, len(methods))
	for _, method := range methods {
		out = append(out, fenceMethod(node, method.Method, string(method.Grade), method.Reason, tests[method.Method]))
	}
	return out, nil
}

func fenceMethod(node, name, grade, reason string, r corefence.TestResult) api.HAFenceMethod {
	return api.HAFenceMethod{
		Method: name, Node: node, Grade: grade, Reason: reason,
		TestedAt: r.At, TestError: r.Failed, PoweredOff: r.PoweredOff, TookMS: r.Took.Milliseconds(),
	}
}

// FenceTest implements api.HAFencing.
func (h *FenceDevices) FenceTest(ctx context.Context, node string, powerOff bool) ([]api.HAFenceMethod, error) {
	if _, err := h.Roster.Node(node); err != nil {
		return nil, err
	}
	results, err := h.Drivers.Test(ctx, node, powerOff)
	if err != nil {
		return nil, err
	}
	h.awaitTestResults(ctx, node, results)
	return h.MethodsOf(node)
}

// awaitTestResults waits up to a second for the store cache to show the results, from which the grades are computed.
func (h *FenceDevices) awaitTestResults(ctx context.Context, node string, results []corefence.TestResult) {
	for range 100 {
		tests, _ := fencing.TestResultsOf(h.Cache.Snapshot(), node)
		missing := func(r corefence.TestResult) bool {
			t := tests[r.Method]
			return t.At < r.At || t.At == r.At && t != r // distinguishes two tests within the same second
		}
		if !slices.ContainsFunc(results, missing) {
			return
		}
		wait.Sleep(ctx, 10*time.Millisecond)
	}
}

// CephMethod is the default name of the blocklist method for the cluster's own Ceph.
const CephMethod = "blocklist"

// AddCephStorage configures blocklist fencing for a storage on the cluster's own Ceph, and returns the method's name.
// If a method for that Ceph exists, the storage is added to it.
func (h *FenceDevices) AddCephStorage(ctx context.Context, storage string) (name string, err error) {
	err = state.EditSections(ctx, h.Store, h.fenceEdit("configure Ceph blocklist fencing for storage "+
		storage, "", func(f *pveconf.SectionFile) error {
		for i, s := range f.Sections {
			m, err := pveconf.FenceFromSection(s)
			if err != nil {
				return err
			}
			if m.Type != pveconf.FenceCeph || m.Conf != ceph.DefaultConf {
				continue
			}
			if name = m.Name(); !slices.Contains(m.Storages, storage) {
				f.Sections[i] = s.With("storages", strings.Join(append(m.Storages, storage), ","))
			}
			return nil
		}
		id := CephMethod
		for state.FindSection(*f, "", id) >= 0 { // another method has that name
			id += "-ceph"
		}
		section := pveconf.Section{Type: pveconf.FenceCeph, ID: id}.With("storages", storage)
		f.Sections, name = append(f.Sections, section), section.Type+": "+section.ID
		return nil
	}))
	return name, err
}
