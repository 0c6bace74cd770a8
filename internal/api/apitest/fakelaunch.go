package apitest

import (
	"context"
	"fmt"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// launchRole has the image debian:13, places guests on n1, and records what it would create.
type launchRole struct{ f *Fake }

func (launchRole) FindImage(_ context.Context, name string, _ model.GuestKind) (api.Image, error) {
	if name != "debian:13" {
		return api.Image{}, model.Errorf(model.ErrNotFound, "the catalog has no image %q", name)
	}
	return api.Image{Name: name, User: "debian"}, nil
}

func (launchRole) Networks() []sdn.Network { return nil }

func (launchRole) Place(api.NewGuestNeeds) (string, error) { return "n1", nil }

func (r launchRole) ReserveID(ctx context.Context, _ int64) (model.VMID, func(), error) {
	id, err := guestsRole(r).NextID(ctx)
	return id, func() {}, err
}

func (r launchRole) Launch(ctx context.Context, l api.Launch) (string, error) {
	failure := r.f.call("Launch", "%s ha=%v full=%v wait=%v %v", l.Guest.VMID, l.Guest.HAManaged, l.Full, l.Wait,
		l.Guest.Params)
	return tasksRole(r).RunTask(ctx, "launch", func(_ context.Context, logf func(string, ...any)) error {
		defer l.Done()
		logf("12:00 %sstarting", api.LaunchStepPrefix)
		if failure != nil && api.LaunchMayRemain(failure.Error()) {
			return failure
		} else if failure != nil {
			return fmt.Errorf("start guest %s: %w", l.Guest.VMID, failure)
		}
		logf("12:00 %sssh %s@192.0.2.10", api.LaunchLoginPrefix, l.User)
		return nil
	})
}
