package access

import (
	"cmp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
)

// PoolsFile holds what Proxmox VE's user.cfg cannot express: the pools' limits, and what [Config.TearDown] must undo.
const PoolsFile = "pools.cfg"

const (
	createdNetworkKey = "created-network"
	networkGrantKey   = "network-grant"
)

// ReadPools adds the content of [PoolsFile] to the pools, and ignores pools that do not exist. It returns the first
// error, and still applies the valid options.
func (c *Config) ReadPools(text []byte) (first error) {
	file, err := pveconf.ParseSectionsWithLists(text, []string{networkGrantKey})
	if err != nil {
		return err
	}
	for _, s := range file.Sections {
		if s.Type != "pool" || !poolID.MatchString(s.ID) {
			first = cmp.Or[error](first,
				&model.InvalidError{Line: s.Line, Param: "section", Msg: `use the header "pool: NAME"`})
			continue
		}
		p := cmp.Or(c.Pools[s.ID], newPool())
		for _, o := range s.Options {
			if err := p.readOption(o); err != nil && first == nil {
				first = &model.InvalidError{
					Line: o.Line, Param: o.Key, Msg: strings.TrimPrefix(err.Error(), o.Key+": "),
				}
			}
		}
	}
	return first
}

func (p *Pool) readOption(o pveconf.Option) error {
	words := strings.Fields(o.Value)
	switch {
	case slices.Contains(quota.Resources(), quota.Resource(o.Key)):
		return p.SetLimits(map[quota.Resource]string{quota.Resource(o.Key): o.Value})
	case o.Key == createdNetworkKey && len(words) == 1:
		p.CreatedNetwork = o.Value
	case o.Key == networkGrantKey && len(words) == 2:
		p.NetworkGrants = append(p.NetworkGrants, NetworkGrant{Path: words[0], Who: words[1]})
	case o.Key == createdNetworkKey, o.Key == networkGrantKey:
		return model.Invalidf(o.Key, "invalid value %q; remove the line, and run `sauh pool setup` again", o.Value)
	default:
		return model.Invalidf(o.Key, "no such option; the limits are guests, cores, memory and disk")
	}
	return nil
}

// printPools writes [PoolsFile]. It returns nil if no pool has anything for it.
func (c *Config) printPools() (out []byte) {
	for name, p := range sorted(c.Pools) {
		var lines []string
		for _, r := range quota.Resources() {
			if p.Limits.Has(r) {
				lines = append(lines, string(r)+" "+p.Limits.Text(r))
			}
		}
		if p.CreatedNetwork != "" {
			lines = append(lines, createdNetworkKey+" "+p.CreatedNetwork)
		}
		for _, g := range p.NetworkGrants {
			lines = append(lines, networkGrantKey+" "+g.Path+" "+g.Who)
		}
		if len(lines) > 0 {
			out = append(out, "pool: "+name+"\n\t"+strings.Join(lines, "\n\t")+"\n\n"...)
		}
	}
	return out
}
