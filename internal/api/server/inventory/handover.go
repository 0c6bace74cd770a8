package inventory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// nicMove moves a guest's NICs from the network of its former pool to that of its new one.
type nicMove struct {
	id      model.VMID
	kind    model.GuestKind
	path    string // the guest's API path
	network string
	// before and after are the values of the NICs.
	before, after url.Values
}

// planMoves returns the NIC changes that keep guests that enter a pool out of other pools' networks.
func (h *Pools) planMoves(
	ctx context.Context, c *rest.Call, db *access.Database, guests []model.VMID, pool string,
) (moves []nicMove, err error) {
	network := db.NetworkOf(pool)
	if strings.HasPrefix(c.BridgePath(network), rest.LocalBridges) { // the pool's network was deleted
		network = ""
	}
	for _, id := range guests {
		cfg, err := h.guests.Config(ctx, id)
		if errors.Is(err, model.ErrNotFound) {
			continue
		} else if err != nil {
			return nil, err
		}
		m := nicMove{
			id: id, kind: cfg.Kind, path: fmt.Sprintf("/nodes/%s/%s/%s", cfg.Node, cfg.Kind.Type(), id),
			network: network,
			before:  url.Values{}, after: url.Values{},
		}
		next := map[string]string{}
		for _, r := range cfg.Rows {
			next[r.Key] = r.Pending
		}
		nics := append(db.ForeignNICs(pool, cfg.Kind, cfg.Values), db.ForeignNICs(pool, cfg.Kind, next)...)
		for _, n := range nics {
			where := fmt.Sprintf("%s of guest %s is in network %s of pool '%s'", n.Key, id, n.Bridge,
				db.PoolOfNetwork(n.Bridge))
			switch {
			case slices.ContainsFunc(cfg.Rows, func(r pending.Row) bool { return r.Key == n.Key && r.IsPending() }):
				return nil, model.Invalidf("vms", "%s, and has a pending change; shut the guest down or revert the "+
					"change first", where)
			// a guest that routes between networks must not have them merged
			case network == "" || n.Bridge != nics[0].Bridge:
				return nil, model.Invalidf("vms",
					"%s; give the NIC another bridge first, with `%s set %s --set %s=VALUE`",
					where, cfg.Kind.Command(), id, n.Key)
			}
			m.before.Set(n.Key, cfg.Values[n.Key])
			m.after.Set(n.Key, pveconf.KeysOf(cfg.Kind).Print(n.Key, n.Props.Set("bridge", network)))
		}
		if len(m.after) > 0 {
			moves = append(moves, m)
		}
	}
	return moves, nil
}

// apply edits the guest as the caller, and fails unless the NICs have left their network.
func (m nicMove) apply(ctx context.Context, c *rest.Call, send rest.Sender) error {
	if err := send(ctx, http.MethodPut, m.path+"/config", m.after, new(any)); err != nil {
		return fmt.Errorf("guest %s must move to network %s of its new pool: %w", m.id, m.network, err)
	}
	var rows []struct {
		Key     string
		Pending any
	}
	if err := c.ReadAsRoot(ctx, m.path+"/pending", nil, &rows); err != nil {
		return err
	}
	for _, r := range rows {
		if m.after.Has(r.Key) && r.Pending != nil {
			return model.Invalidf("vms",
				"%s of guest %s cannot move to network %s of the new pool while the guest runs; shut it down first",
				r.Key, m.id, m.network)
		}
	}
	return nil
}

// moveToPool commits a change that puts guests into a pool. Their NICs move first, so that the new pool's users never
// have a guest in the former pool's network, and move back if the change fails.
func (h *Pools) moveToPool(
	ctx context.Context, c *rest.Call, guests []model.VMID, pool string, change func(*access.Database) error,
) (err error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return err
	}
	moves, refusal := h.planMoves(ctx, c, db, guests, pool)
	if refusal == nil && len(moves) == 0 {
		return h.accounts.UpdateAccessDB(ctx, change)
	}
	trial, err := access.ReadDatabase(db.Print())
	if err != nil {
		return err
	}
	if err := cmp.Or(change(trial), refusal); err != nil {
		return err
	}
	send, err := c.Sender()
	if err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	for i, m := range moves {
		if err := m.apply(ctx, c, send); err != nil {
			moveBack(ctx, c, send, moves[:i+1])
			return err
		}
	}
	if err := h.accounts.UpdateAccessDB(ctx, change); err != nil {
		if !errors.Is(err, model.ErrNoQuorum) { // without a quorum, the change may still have been written
			moveBack(ctx, c, send, moves)
		}
		return err
	}
	for _, m := range moves {
		c.Warn("guest %s has moved to network %s of its new pool, with its port forwards", m.id, m.network)
	}
	return nil
}

func moveBack(ctx context.Context, c *rest.Call, send rest.Sender, moves []nicMove) {
	for _, m := range moves {
		if err := send(ctx, http.MethodPut, m.path+"/config", m.before, new(any)); err != nil {
			c.Warn("guest %s may be in network %s; check its NICs with `%s config %[1]s`",
				m.id, m.network, m.kind.Command())
		}
	}
}
