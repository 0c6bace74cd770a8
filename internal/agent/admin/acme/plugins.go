package acme

import (
	"context"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const pluginsKey = model.ConfigPrefix + acmeconf.PluginsFile

// parsePlugins parses the plugins file, and adds the built-in plugin "standalone". Its error does not quote the file,
// which contains credentials.
func parsePlugins(text []byte) (pveconf.SectionFile, error) {
	f, err := pveconf.ParseSections(text)
	if err != nil {
		return f, model.Errorf(model.ErrInvalid, "%s has a syntax error; correct or delete the file",
			acmeconf.PluginsFile)
	}
	if state.FindSection(f, "", acmeconf.Standalone) < 0 {
		f.Sections = append(f.Sections, pveconf.Section{Type: acmeconf.Standalone, ID: acmeconf.Standalone})
	}
	return f, nil
}

func noPlugin(id string) error {
	return model.Errorf(model.ErrNotFound, "ACME plugin '%s' does not exist", id)
}

// ACMEPlugins implements api.ACMEPlugins.
func (s *Service) ACMEPlugins() (list []api.ACMEPlugin, err error) {
	kv, _ := s.d.Cache.Snapshot().Get(pluginsKey)
	f, err := parsePlugins(kv.Value)
	for _, section := range f.Sections {
		v := state.APISection(section).Values
		p := api.ACMEPlugin{
			Plugin: section.ID, Type: section.Type, API: v["api"], Nodes: v["nodes"], Digest: pveconf.Digest(kv.Value),
		}
		// a parse error is reported when a certificate is ordered
		if parsed, _ := acmeconf.ParsePlugin(section); parsed.Disabled {
			p.Disable = 1
		}
		if seconds, err := strconv.Atoi(v["validation-delay"]); err == nil {
			p.ValidationDelay = &seconds
		}
		list = append(list, p)
	}
	return list, err
}

// plugin returns a plugin that this node may use.
func (s *Service) plugin(id string) (p acmeconf.Plugin, err error) {
	kv, _ := s.d.Cache.Snapshot().Get(pluginsKey)
	f, err := parsePlugins(kv.Value)
	if err != nil {
		return p, err
	}
	i := state.FindSection(f, "", id)
	if i < 0 {
		return p, noPlugin(id)
	}
	switch p, err = acmeconf.ParsePlugin(f.Sections[i]); {
	case err != nil:
		return p, model.Errorf(model.ErrInvalid, "ACME plugin '%s': %v", id, err)
	case p.Disabled || len(p.Nodes) > 0 && !slices.Contains(p.Nodes, s.d.Node):
		return p, model.Errorf(model.ErrInvalid,
			"ACME plugin '%s' is disabled on node %s; change its options disable and nodes",
			id, s.d.Node)
	}
	return p, nil
}

// EditACMEPlugin implements api.ACMEPlugins.
func (s *Service) EditACMEPlugin(ctx context.Context, id, newType string, e api.Edit) error {
	return s.editPlugins(ctx, e.Digest, func(f *pveconf.SectionFile) error {
		i := state.FindSection(*f, "", id)
		switch {
		case i < 0 && newType == "":
			return noPlugin(id)
		case i >= 0 && newType != "":
			return model.Errorf(model.ErrExists, "ACME plugin ID '%s' already exists", id)
		case i < 0:
			if err := acmeconf.CheckID("id", id); err != nil {
				return err
			}
			i, f.Sections = len(f.Sections), append(f.Sections, pveconf.Section{Type: newType, ID: id})
		}
		was, _ := f.Sections[i].Get("api")
		if (was == acmeconf.Hook || e.Set["api"] == acmeconf.Hook) && api.UserOf(ctx) != access.Root {
			return model.Errorf(model.ErrForbidden, "only root@pam can edit a hook, because it runs as root")
		}
		return state.ApplyEdit(&f.Sections[i], e, acmeconf.ParsePlugin)
	})
}

// RemoveACMEPlugin implements api.ACMEPlugins.
func (s *Service) RemoveACMEPlugin(ctx context.Context, id string) error {
	return s.editPlugins(ctx, "", func(f *pveconf.SectionFile) error {
		i := state.FindSection(*f, "", id)
		switch {
		case i < 0:
			return noPlugin(id)
		case id == acmeconf.Standalone:
			return model.Invalidf("id", "the plugin standalone is built in; disable it instead")
		}
		f.Sections = slices.Delete(f.Sections, i, i+1)
		return nil
	})
}

func (s *Service) editPlugins(ctx context.Context, digest string, change func(*pveconf.SectionFile) error) error {
	return s.edit(ctx, "update the ACME plugins", []string{pluginsKey}, func(old [][]byte) ([][]byte, error) {
		f, err := parsePlugins(old[0])
		if err == nil {
			err = pveconf.CheckDigest(old[0], digest)
		}
		if err == nil {
			err = change(&f)
		}
		if err != nil {
			return nil, err
		}
		next, err := f.Print()
		return [][]byte{next}, err
	})
}
