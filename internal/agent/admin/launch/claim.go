package launch

import (
	"context"
	"encoding/json"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
)

const (
	// claimTime is how long a claim, one launch's reservation of the right to create a template, lasts without a
	// renewal. Other launches wait meanwhile.
	claimTime    = 5 * time.Minute
	claimRenewal = time.Minute
	claimPoll    = 100 * time.Millisecond
)

// releaseFunc ends a claim with a change of its key. It returns store.ErrConflict if another launch has taken the key.
type releaseFunc func(context.Context, store.Op) error

// claim reserves a template's key for this launch if the key is unchanged, so that other launches wait instead of
// creating the same template. It renews the claim until it is released.
func (s *Service) claim(ctx context.Context, kv store.KV) (releaseFunc, error) {
	token := uuid.New().String()
	renewal := func() store.Op {
		return store.Put(kv.Key, state.MustJSON(baseRecord{Claim: token, Until: time.Now().Add(claimTime).Unix()}))
	}
	if _, err := s.compareAndSwap(ctx, kv.ModRevision, renewal()); err != nil {
		return nil, err
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			case <-time.After(s.renewal):
				// a failure is harmless: there are several renewals before the claim expires
				_ = s.changeClaimed(ctx, token, renewal())
			}
		}
	}()
	return func(ctx context.Context, op store.Op) error {
		close(stop)
		<-stopped
		return s.changeClaimed(ctx, token, op)
	}, nil
}

// changeClaimed applies op if this launch still holds the claim. It compares the token and not a revision, because a
// renewal that timed out may have been applied.
func (s *Service) changeClaimed(ctx context.Context, token string, op store.Op) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*state.QuorumTimeout)
	defer cancel()
	kv, err := state.Read(ctx, s.Store, op.Key)
	if err != nil {
		return err
	}
	var r baseRecord
	if json.Unmarshal(kv.Value, &r) != nil || r.Claim != token {
		return store.ErrConflict
	}
	_, err = s.compareAndSwap(ctx, kv.ModRevision, op)
	return err
}
