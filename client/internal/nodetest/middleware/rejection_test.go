package middleware

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

const deliveryID = "delivery-1"

func fixedDeliveryID(*http.Request, []byte) (string, error) { return deliveryID, nil }

func newReceiver(t *testing.T) *supervised {
	s := newSupervised(t)
	s.KeyFunc = fixedDeliveryID
	s.Principal = anonymousCaller
	return s
}

// A webhook can overtake the order that it refers to, so a redelivery must be able to succeed.
func TestRejectedWebhookIsAFailure(t *testing.T) {
	for _, status := range []int{400, 404, 409, 422} {
		reject := func(s *supervised) {
			response := s.send(s.t.Context(), httptest.NewRecorder(), s.Wrap(&counting{status: status}))
			require.Equal(s.t, status, response.Code)
		}
		t.Run(strconv.Itoa(status)+" with Rerunnable", func(t *testing.T) {
			s := newReceiver(t)
			s.Rerunnable = true
			reject(s)
			require.Equal(t, "rerun", s.retry().Body.String())
		})
		t.Run(strconv.Itoa(status)+" in Refusals", func(t *testing.T) {
			s := newReceiver(t)
			s.Refusals = []int{status}
			reject(s)
			require.Equal(t, "rerun", s.retry().Body.String())
		})
		t.Run(strconv.Itoa(status)+" by default", func(t *testing.T) {
			s := newReceiver(t)
			reject(s)
			require.Contains(t, s.retry().Body.String(), `"code":"UNCERTAIN"`)
		})
	}
}

func TestOtherRejectionsAreStored(t *testing.T) {
	ada := func(*http.Request) string { return "ada" }
	for name, c := range map[string]struct {
		status    int
		key       func(*http.Request, []byte) (string, error)
		principal func(*http.Request) string
	}{
		"402 of a public API with a custom key": {http.StatusPaymentRequired, fixedDeliveryID, anonymousCaller},
		"404 of a user with a custom key":       {http.StatusNotFound, fixedDeliveryID, ada},
		"404 of a public API with the header":   {http.StatusNotFound, nil, anonymousCaller},
	} {
		t.Run(name, func(t *testing.T) {
			s, handler := newSupervised(t), &counting{status: c.status}
			s.KeyFunc, s.Principal, s.Rerunnable = c.key, c.principal, true
			require.Equal(t, c.status, s.thrice(s.Wrap(handler)))
			require.Equal(t, 1, handler.runs)
		})
	}
}

// Releases stored a delivery with an empty principal under its bare ID.
func TestIgnoredWebhookIsCompletedUnderItsID(t *testing.T) {
	s, handler := newReceiver(t), &counting{status: http.StatusOK}
	require.Equal(t, http.StatusOK, s.thrice(s.Wrap(handler)))
	require.Equal(t, 1, handler.runs)
	record, err := s.Client.Inbox().Message(t.Context(), s.Service, deliveryID)
	require.NoError(t, err)
	require.Equal(t, client.MessageCompleted, record.State)
}
