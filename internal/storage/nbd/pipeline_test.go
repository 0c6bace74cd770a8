package nbd

import (
	"slices"
	"testing"
)

func TestNextMessageEndsBatchAfterLargePayload(t *testing.T) {
	var calls []*call
	for _, size := range []int{4096, 4096, 4096, 4096, 256 << 10, 512, 32 << 10, 512} {
		calls = append(calls, &call{payload: make([]byte, size)})
	}
	var requests []int
	for len(calls) > 0 {
		message, rest := nextMessage(nil, calls)
		requests, calls = append(requests, len(message)/2), rest
	}
	if want := []int{4, 1, 2, 1}; !slices.Equal(requests, want) {
		t.Errorf("the messages have %v requests, want %v", requests, want)
	}
}
