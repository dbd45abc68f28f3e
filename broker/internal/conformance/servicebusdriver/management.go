package servicebusdriver

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/Azure/go-amqp"
)

const (
	tokenNode        = "$cbs"
	managementSuffix = "/$management"
	// maxPeek is small because the service may return fewer messages than were requested.
	maxPeek = 10
)

// refusal is an error, with its status for a management link and its condition for other links.
type refusal struct {
	status      int32
	condition   amqp.Symbol
	description string
}

var (
	unauthorized = &refusal{401, "amqp:unauthorized-access", "The token is missing or invalid."}
	tooLarge     = &refusal{403, "amqp:link:message-size-exceeded", "The message is too large."}
	lockLost     = &refusal{410, "com.microsoft:message-lock-lost", "The lock is not valid."}
	serverBusy   = &refusal{503, "com.microsoft:server-busy", "The namespace is being throttled."}
	// Users report that the service gives no cause when properties are too large.
	unexplained = &refusal{500, "amqp:internal-error", "The request could not be processed."}
)

func notAllowed(why string) *refusal { return &refusal{400, "amqp:not-allowed", why} }

func notFound(path string) *refusal {
	return &refusal{404, "amqp:not-found", "The messaging entity '" + path + "' could not be found."}
}

// pathOf returns the canonical form of an address, which may be a URL.
func pathOf(address string) string {
	if _, rest, ok := strings.Cut(address, "://"); ok {
		_, address, _ = strings.Cut(rest, "/")
	}
	address, _, _ = strings.Cut(address, "?")
	return strings.ToLower(strings.Trim(address, "/"))
}

func covers(scope, path string) bool { return scope == "" || strings.HasPrefix(path+"/", scope+"/") }

// verify checks a shared access signature for a path.
func verify(token, path string) (expiry time.Time, valid bool) {
	fields := map[string]string{} // The signature covers the escaped text.
	for field := range strings.SplitSeq(strings.TrimPrefix(token, "SharedAccessSignature "), "&") {
		name, value, _ := strings.Cut(field, "=")
		fields[name] = value
	}
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(fields["sr"] + "\n" + fields["se"]))
	signature, _ := url.QueryUnescape(fields["sig"])
	resource, _ := url.QueryUnescape(fields["sr"])
	seconds, _ := strconv.ParseInt(fields["se"], 10, 64)
	expiry = time.Unix(seconds, 0)
	return expiry, signature == base64.StdEncoding.EncodeToString(mac.Sum(nil)) && fields["skn"] == keyName &&
		covers(pathOf(resource), path) && time.Now().Before(expiry)
}

func (c *connection) authorized(path string) bool {
	for scope, expiry := range c.claims {
		if covers(scope, path) && time.Now().Before(expiry) {
			return true
		}
	}
	return false
}

// respond answers a request to the token node or to an entity's management node.
func (l *link) respond(request *amqp.Message) {
	handle, names := l.manage, [3]string{"statusCode", "statusDescription", "errorCondition"}
	if l.path == tokenNode {
		handle, names = l.putToken, [3]string{"status-code", "status-description", "error-condition"}
	}
	status, body, refused := handle(request)
	response := &amqp.Message{
		Properties: &amqp.MessageProperties{CorrelationID: request.Properties.MessageID}, Value: amqp.Null{},
		ApplicationProperties: map[string]any{names[0]: status, names[1]: http.StatusText(int(status))},
	}
	if refused != nil {
		response.ApplicationProperties = map[string]any{
			names[0]: refused.status, names[1]: refused.description, names[2]: refused.condition,
		}
	} else if body != nil {
		response.Value = body
	}
	for _, back := range l.links {
		if back.outgoing && back.path == l.path && !back.detached {
			back.transfer(amqp.UUID{}, marshal(response), true)
		}
	}
}

func (l *link) putToken(request *amqp.Message) (int32, map[string]any, *refusal) {
	path := pathOf(as[string](request.ApplicationProperties["name"]))
	expiry, valid := verify(fmt.Sprintf("%s", request.Value), path)
	if !valid || request.ApplicationProperties["operation"] != "put-token" {
		return 0, nil, unauthorized
	}
	l.claims[path] = expiry
	return http.StatusAccepted, nil, nil
}

func (l *link) manage(request *amqp.Message) (int32, map[string]any, *refusal) {
	q, body := l.server.queues[strings.TrimSuffix(l.path, managementSuffix)], as[map[string]any](request.Value)
	tokens := as[[]amqp.UUID](body["lock-tokens"])
	switch operation := fmt.Sprintf("%s", request.ApplicationProperties["operation"]); {
	case !l.authorized(l.path):
		return 0, nil, unauthorized
	case q == nil:
		return 0, nil, notFound(l.path)
	case operation == "com.microsoft:peek-message":
		return q.peek(body["from-sequence-number"].(int64), body["message-count"].(int32))
	case operation == "com.microsoft:renew-lock" && len(tokens) == 1:
		expirations := []time.Time{time.Now().Add(q.LockDuration)}
		return http.StatusOK, map[string]any{"expirations": expirations}, l.useLock(delivery{q, tokens[0]}, Renew, nil)
	case operation == "com.microsoft:update-disposition" && len(tokens) == 1:
		properties := map[string]any{
			"DeadLetterReason": body["deadletter-reason"], "DeadLetterErrorDescription": body["deadletter-description"],
		}
		maps.Copy(properties, as[map[string]any](body["properties-to-modify"]))
		return http.StatusOK, nil, l.useLock(delivery{q, tokens[0]}, Operation(body["disposition-status"].(string)), properties)
	}
	panic(fmt.Sprintf("unsupported request %v: %v", request.ApplicationProperties, request.Value))
}

func (q *queue) peek(from int64, limit int32) (int32, map[string]any, *refusal) {
	var page []any
	size := 0
	for _, m := range q.messages[q.position(from):] {
		peeked := *m
		peeked.holder = nil // As in the service, a peek does not show a lock.
		encoded := peeked.encode()
		if size += len(encoded); len(page) == int(min(limit, maxPeek)) || (len(page) > 0 && size > maxMessageBytes/2) {
			break
		}
		page = append(page, map[string]any{"message": encoded})
	}
	if page == nil {
		return http.StatusNoContent, nil, nil
	}
	return http.StatusOK, map[string]any{"messages": page}, nil
}
