package hostinfo

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Config implements api.NodeConfig. The file has the format of a guest's, as in Proxmox VE. Options that Sauh does not
// use are kept.
type Config struct {
	Node  string
	Store store.Store
	Cache *storecache.Cache
}

func (c Config) key() string { return state.NodesPrefix + c.Node + "/config" }

// NodeConfig implements api.NodeConfig.
func (c Config) NodeConfig() (options map[string]string, digest string, err error) {
	file, _ := c.Cache.Snapshot().Get(c.key())
	conf, err := pveconf.ParseGuest(file.Value)
	if err != nil {
		return nil, "", state.InFile(c.key(), err)
	}
	options = conf.Values()
	options["description"] = conf.Description()
	return options, pveconf.Digest(file.Value), nil
}

// EditNodeConfig implements api.NodeConfig.
func (c Config) EditNodeConfig(ctx context.Context, e api.Edit) error {
	set := map[string]string{}
	for _, key := range e.Delete {
		set[key] = ""
	}
	for key, value := range e.Set {
		if set[key] = value; key != "description" && strings.ContainsAny(value, "\r\n") {
			return model.Invalidf(key, "must be a single line")
		}
	}
	err := state.EditFile(ctx, c.Store, "update the configuration of node "+
		c.Node, c.key(), func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, e.Digest); err != nil {
			return nil, err
		}
		conf, err := pveconf.ParseGuest(old)
		if err != nil {
			return nil, state.InFile(c.key(), err)
		}
		if text, ok := set["description"]; ok {
			if err := conf.Set("description", text); err != nil {
				return nil, err
			}
		}
		return setACME(conf.Bytes(), state.Without(set, "description"))
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, c.Store, c.Cache, c.key())
}

// setACME replaces the lines of the given options. An empty value deletes one.
func setACME(file []byte, set map[string]string) ([]byte, error) {
	if len(set) == 0 {
		return file, nil
	}
	lines := slices.DeleteFunc(slices.Collect(strings.Lines(string(file))), func(line string) bool {
		key, _, _ := strings.Cut(line, ":")
		_, replaced := set[strings.TrimSpace(key)]
		return replaced
	})
	for _, key := range state.SortedKeys(set) {
		if value := strings.TrimSpace(set[key]); value != "" {
			lines = append(lines, key+": "+value+"\n")
		}
	}
	file = []byte(strings.Join(lines, ""))
	conf, err := pveconf.ParseGuest(file)
	if err == nil {
		_, err = acmeconf.ParseNode(conf.Values())
	}
	return file, err
}
