package rest

import (
	"errors"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/core/model"
)

func TestOneUsersLargeResponsesDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := NewLimiter()
		var last func()
		for _, c := range []struct {
			user string
			want error
		}{
			{"joe@pve", nil},
			{"joe@pve!tk", nil},
			{"joe@pve", model.ErrBusy},
			{"ada@pve", nil},
			{"ada@pve", nil},
			{"ben@pve", model.ErrBusy},
		} {
			release, err := all.acquire(t.Context(), c.user)
			if !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", c.user, err, c.want)
			}
			if err == nil {
				last = release
			}
		}
		last()
		if _, err := all.acquire(t.Context(), "ben@pve"); err != nil {
			t.Errorf("when a slot is free again: %v", err)
		}
	})
}
