package rest

import (
	"errors"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/core/model"
)

func TestOneUsersLongAnswersKeepNobodyElseWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := NewLimiter()
		var last func()
		for _, c := range []struct {
			who  string
			want error
		}{
			{"joe@pve", nil},
			{"joe@pve!tk", nil},
			{"joe@pve", model.ErrBusy},
			{"ada@pve", nil},
			{"ada@pve", nil},
			{"ben@pve", model.ErrBusy},
		} {
			leave, err := all.enter(t.Context(), c.who)
			if !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", c.who, err, c.want)
			}
			if err == nil {
				last = leave
			}
		}
		last()
		if _, err := all.enter(t.Context(), "ben@pve"); err != nil {
			t.Errorf("when there is a turn again: %v", err)
		}
	})
}
