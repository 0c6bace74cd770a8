package snapsync

import (
	"context"
	"io"
	"testing"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

type estimatingStorage struct{ Storage }

func (estimatingStorage) Estimate(context.Context, string, string, string) int64 { return 5000 }

func (estimatingStorage) SendSince(_ context.Context, _, _, _ string, w io.Writer) error {
	_, err := w.Write(make([]byte, 4000))
	return err
}

func TestLocalCopyProgressGoesFromEstimateToActualSize(t *testing.T) {
	var totals []int64
	ctx := storage.WithProgress(t.Context(), func(_, total int64) { totals = append(totals, total) })
	testutil.Must(t, sendWithProgress(ctx, estimatingStorage{}, "tank:a", "", "last", io.Discard))
	if len(totals) < 2 || totals[0] != 5000 || totals[len(totals)-1] != 4000 {
		t.Errorf("the totals are %v, want 5000 first and 4000 last", totals)
	}
}
