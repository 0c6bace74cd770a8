package haadmin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/voters"
)

// OptionsDeps are the dependencies of [Options].
type OptionsDeps struct {
	Store  store.Store
	Cache  *storecache.Cache
	Roster state.Roster
	// CheckMigrationNetwork refuses a migration network in which a node has no address.
	CheckMigrationNetwork func(context.Context, pveconf.Datacenter) error
}

// Options manages the supported settings of datacenter.cfg. It implements api.DatacenterOptions.
type Options struct{ OptionsDeps }

// NewOptions returns a new [Options]. It starts nothing.
func NewOptions(d OptionsDeps) *Options {
	return &Options{OptionsDeps: d}
}

// Options implements api.DatacenterOptions.
func (h *Options) Options(context.Context) (map[string]string, string, error) {
	d, digest, err := state.DecodeConfig(h.Cache.Snapshot(), state.DatacenterKey, pveconf.ParseDatacenter)
	if err != nil {
		return nil, "", err
	}
	out := map[string]string{}
	for _, key := range d.Keys() {
		out[key], _, _ = d.Get(key)
	}
	if text := d.Description(); text != "" {
		out[descriptionKey] = text
	}
	return out, digest, nil
}

// GuestTags implements api.DatacenterOptions.
func (h *Options) GuestTags() map[model.VMID][]string {
	tags := map[model.VMID][]string{}
	for _, g := range state.GuestsIn(h.Cache.Snapshot()) {
		tags[g.ID] = g.Config.Tags()
	}
	return tags
}

// SetOptions implements api.DatacenterOptions. Settings without effect are refused. Those that are already in the file
// stay, and can be deleted.
func (h *Options) SetOptions(ctx context.Context, e api.Edit) error {
	return state.EditFile(ctx, h.Store, "update datacenter.cfg", state.DatacenterKey, func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, e.Digest); err != nil {
			return nil, err
		}
		d, err := pveconf.ParseDatacenter(old)
		if err != nil {
			return nil, state.InFile(state.DatacenterKey, err)
		}
		before, _ := d.Migration() // an invalid setting counts as having no migration network
		for _, key := range e.Delete {
			if !slices.Contains(slices.Concat(api.OptionKeys(), pveconf.ForeignDatacenterKeys(), d.Keys()), key) {
				return nil, model.Invalidf("delete", "unknown setting '%s'", key)
			}
			if d = d.With(key, ""); key == descriptionKey {
				d = d.WithDescription("")
			}
		}
		for _, key := range state.SortedKeys(e.Set) {
			if key == descriptionKey {
				d = d.WithDescription(e.Set[key])
				continue
			}
			if strings.ContainsAny(e.Set[key], "\r\n") || strings.TrimSpace(e.Set[key]) == "" {
				return nil, model.Invalidf(key, "must be a single non-empty line; delete the option to use the default")
			}
			if err := checkOption(d, key, e.Set[key]); err != nil {
				return nil, err
			}
			d = d.With(key, e.Set[key])
		}
		hd, err := d.HA()
		if err != nil {
			return nil, state.InFile(state.DatacenterKey, err)
		}
		if after, _ := d.Migration(); e.Set["migration"] != "" && after.Network != before.Network {
			if err := h.CheckMigrationNetwork(ctx, d); err != nil {
				return nil, err
			}
		}
		if _, asked := e.Set[tolerateKey]; asked {
			err = checkTolerance(h.Roster.Nodes(), hd.Tolerate)
		}
		return d.Print(), err
	})
}

// checkOption refuses an invalid value, and a value without effect unless the file already has it.
func checkOption(d pveconf.Datacenter, key, value string) error {
	if err := pveconf.CheckDatacenterOption(key, value); err != nil {
		return err
	}
	old, _, exists := d.Get(key)
	why := pveconf.WhyIgnored(key, value)
	if why == "" || exists && (old == value || key == "tag-style" && pveconf.WhyIgnored(key, old) != "") {
		return nil
	}
	return model.Invalidf(key, "has no effect in this version: %s", why)
}

const (
	tolerateKey    = "failures-to-tolerate"
	descriptionKey = "description" // stored as the file's comments
)

// checkTolerance refuses a number of failures that could cost the quorum, which no spare capacity can make up for.
func checkTolerance(nodes []model.Node, wanted int) error {
	votes, remainingVotes := make([]int, 0, len(nodes)), 0
	for _, n := range nodes {
		votes, remainingVotes = append(votes, n.Votes), remainingVotes+n.Votes
	}
	slices.Sort(votes)
	quorum, maxFailures := remainingVotes/2+1, 0
	for _, v := range slices.Backward(votes) {
		if remainingVotes -= v; remainingVotes < quorum {
			break
		}
		maxFailures++
	}
	if wanted <= maxFailures {
		return nil
	}
	remedy := fmt.Sprintf("use at most %d", maxFailures)
	if len(nodes) < voters.Max {
		remedy += ", or add nodes first"
	}
	return model.Invalidf(tolerateKey, "a %d-node cluster loses quorum if the number of failed nodes exceeds %d; %s",
		len(nodes), maxFailures, remedy)
}
