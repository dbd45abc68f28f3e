package kvjson

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"
)

func TestParseCall(t *testing.T) {
	sum := "YZXLcki/PdZs21sxuy40wgfDtVpP4IyzOSDNdCyqJ3w=" // SHA-256 of "USD 100"
	for _, c := range []struct{ name, in, want string }{
		{"process", `{"body":"USD 100","entity":"a","sequence":2,"correlation_id":"c","txn":{"then":[{"get":{"key":"k"}}]},"result_base64":"/w==","record_failed":true}`,
			`{"process":{"delivery":{"fingerprint":"` + sum + `","entity":"YQ==","sequence":"2","correlationId":"c","payload":"VVNEIDEwMA==","payloadBytes":"7"},
				"txn":{"thenOps":[{"get":{"key":"aw=="}}]},"result":"/w==","recordFailed":true}}`},
		{"process", `{"fingerprint":"ff","entity":"a","sequence":0}`, `{"process":{"delivery":{"fingerprint":"/w==","entity":"YQ=="},"txn":{}}}`},
		{"begin", `{"fingerprint":"ff","owner":"w1","lease_ms":5,"external":true,"span_ms":6}`,
			`{"begin":{"delivery":{"fingerprint":"/w=="},"owner":"YMVZD3Lu8pL5VFr8KL9jyg==","leaseMs":"5","external":true,"spanMs":"6"}}`},
		{"begin", `{"fingerprint":"ff","owner":"w1","external":true,"span_ms":0}`,
			`{"begin":{"delivery":{"fingerprint":"/w=="},"owner":"YMVZD3Lu8pL5VFr8KL9jyg==","external":true}}`},
		{"begin", `{"fingerprint":"ff","owner":"w1","external":false}`,
			`{"begin":{"delivery":{"fingerprint":"/w=="},"owner":"YMVZD3Lu8pL5VFr8KL9jyg=="}}`},
		{"extend", `{"fence":7,"lease_ms":5}`, `{"extend":{"fence":"7","leaseMs":"5"}}`},
		{"complete", `{"fence":7,"result":"r"}`, `{"complete":{"fence":"7","txn":{},"result":"cg=="}}`},
		{"abandon", `{"fence":7,"not_sent":true,"give_up":true,"reason":"x","body":"b"}`,
			`{"abandon":{"fence":"7","notSent":true,"giveUp":true,"reason":"x","payload":"Yg==","payloadBytes":"1"}}`},
		{"resolve", `{"verdict":"applied","result":"r"}`, `{"resolve":{"verdict":"WAS_APPLIED","result":"cg=="}}`},
		{"redrive", `{"fingerprint":"ff","as":"k","request_key":"s"}`, `{"redrive":{"fingerprint":"/w==","newMessageKey":"aw==","redriveKey":"s"}}`},
		{"discard", `{"fingerprint":"ff"}`, `{"discard":{"fingerprint":"/w=="}}`},
		{"consumer", `{"retention_ms":0}`, `{"setConsumer":{"spans":{}}}`},
		{"consumer", `{"retention_ms":3,"redelivery_horizon_ms":2}`, `{"setConsumer":{"spans":{"retentionMs":"3","redeliveryHorizonMs":"2"}}}`},
	} {
		got, err := ParseCall(c.name, []byte(c.in))
		require.NoError(t, err, c.name)
		b, err := protojson.Marshal(got)
		require.NoError(t, err)
		require.JSONEq(t, c.want, string(b))
	}
	_, err := ParseCall("process", []byte("\ufeff\r\n"))
	require.EqualError(t, err, "input is empty; to send no fields, send {}")
}

func TestInboxCallParseErrorsIdentifyInvalidField(t *testing.T) {
	for _, c := range [][3]string{
		{"process", `{"results":""}`, `input has an unknown field "results"`},
		{"process", `{"fingerprint":"x"}`, "fingerprint must be pairs of hexadecimal digits"},
		{"process", `{"txn":{"then":[{}]}}`, "txn.then[0] must have exactly one of put,"},
		{"process", `{"txn":{}}`, "txn must have at least one entry in compare, then or else"},
		{"process", `{"txn":null}`, "txn must be an object, not null"},
		{"process", `{"entity":"user-7"}`, "input must have sequence"},
		{"process", `{"sequence":7}`, "input must have exactly one of entity, entity_base64"},
		{"begin", ``, "input must have owner"},
		{"begin", `{"owner":""}`, "owner is empty"},
		{"begin", `{"owner":"w1","external":true}`, "input must have span_ms"},
		{"begin", `{"owner":"w1","span_ms":0}`, "input must have external"},
		{"extend", `{}`, "input must have fence"},
		{"complete", `{"result":"r"}`, "input must have fence"},
		{"resolve", ``, "input must have verdict"},
		{"resolve", `{"verdict":"no"}`, "verdict must be one of applied, dead, not_applied"},
		{"redrive", `{"fingerprint":"ff","as":"k"}`, "input must have request_key"},
		{"unstop", ``, "input is empty"},
		{"discard", `{"fingerprint":"ff","if_version":""}`, "if_version is empty"},
		{"retry", `{"fingerprint":"ff","new_fingerprint":""}`, "new_fingerprint is empty"},
		{"discard", `{}`, "input must have fingerprint"},
		{"consumer", `{}`, "input must have one of retention_ms,"},
		{"steal", `{}`, `unknown inbox call "steal"`},
	} {
		_, err := ParseCall(c[0], []byte(c[1]))
		require.ErrorContains(t, err, c[2], c[1])
	}
}
