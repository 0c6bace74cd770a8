package lab

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
)

func TestLabsCreateAndRemoveTheirSharedDirectoryConcurrently(t *testing.T) {
	shared := filepath.Join(t.TempDir(), "labs")
	var labs sync.WaitGroup
	for i := range 2 {
		labs.Go(func() {
			file := filepath.Join(shared, fmt.Sprint(i, ".json"))
			for range 1000 {
				if err := errors.Join(writeJSON(file, i), remove(file), removeIfEmpty(shared)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	labs.Wait()
	if exists(shared) {
		t.Error("the last lab left the directory behind")
	}
}
