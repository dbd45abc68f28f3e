package kvsmq

import (
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"errors"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	emptyReply   = `<Error><Code>MessageNotExist</Code></Error>`
	partialReply = `<Errors><Error><ErrorCode>ReceiptHandleError</ErrorCode><ReceiptHandle>b</ReceiptHandle></Error></Errors>`
	messageReply = `<Messages><Message><MessageId>1</MessageId><ReceiptHandle>a</ReceiptHandle><MessageBody>aGk=</MessageBody>
		<UserProperties><PropertyValue><Name>n</Name><Value>AP8=</Value><Type>BINARY</Type></PropertyValue></UserProperties>
		</Message></Messages>`
	xmlNotification = `<?xml version="1.0" encoding="utf-8"?><Notification xmlns="http://mns.aliyuncs.com/doc/v1/">
		<TopicName>orders</TopicName><MessageId>1</MessageId><Message>aGk=</Message><MessageTag>paid</MessageTag></Notification>`
	jsonNotification = `{"TopicName": "orders", "MessageId": "2", "Message": "aGk=", "MessageTag": "paid", "PublishTime": 1}`
)

func describeText(text string, envelope Envelope, encoding Encoding) consume.Envelope {
	key := func(m Message) (string, error) { return m.Topic + "/" + m.Tag, nil }
	return Config{Envelope: envelope, Encoding: encoding, Key: key}.describe(stored{content: content{MessageBody: text}})
}

func TestOnlyTheConfiguredEnvelopeIsAccepted(t *testing.T) {
	encode := base64.StdEncoding.EncodeToString
	for format, text := range map[Envelope]string{
		NoEnvelope: `{"message": "an application's own field"}`, XML: xmlNotification, JSON: jsonNotification,
		Base64XML: encode([]byte(xmlNotification)), Base64JSON: encode([]byte(jsonNotification)),
	} {
		for envelope := XML; envelope <= Base64JSON; envelope++ {
			for encoding, body := range map[Encoding]string{Raw: "aGk=", Base64: "hi"} {
				if e := describeText(text, envelope, encoding); envelope == format {
					require.Equal(t, []any{nil, "orders/paid", body}, []any{e.Invalid, e.Message.Key, string(e.Message.Body)})
				} else {
					require.ErrorContains(t, e.Invalid, "Config.Envelope")
				}
			}
		}
	}
}

func TestDeletionFailuresAreReadAtAnyStatus(t *testing.T) {
	for _, status := range []int{200, 400, 404, 500} {
		results, err := response{status: status, body: []byte(partialReply)}.deletions([]string{"a", "b"})
		require.NoError(t, errors.Join(err, results[0]))
		require.ErrorIs(t, results[1], adapter.ErrNotHeld)
		for _, body := range []string{"", "<html/>", "<Errors/>", emptyReply, partialReply} {
			_, err := response{status: status, body: []byte(body)}.deletions([]string{"a"})
			require.Error(t, err, body)
		}
	}
}

func FuzzResponse(f *testing.F) {
	for _, body := range []string{"", "<html/>", "<Messages><Message/></Messages>", emptyReply, partialReply, messageReply} {
		f.Add(200, []byte(body))
		f.Add(404, []byte(body))
	}
	f.Fuzz(func(t *testing.T, status int, body []byte) {
		r := response{status: status, body: body}
		require.NotContains(t, r.failure().Error(), "\n")
		messages, err := r.messages()
		for _, m := range messages {
			require.True(t, err == nil && status/100 == 2 && m.ID != "" && m.ReceiptHandle != "")
			require.NotContains(t, content{UserProperties: m.unlabeled().UserProperties}.headers(), queueLabel)
		}
		results, err := r.deletions([]string{"a", "b"})
		require.True(t, err != nil || len(results) == 2)
		require.Equal(t, status == http.StatusNoContent, errors.Join(append(results, err)...) == nil)
	})
}

// Any text is either decoded or kept as an invalid message, and survives being wrapped.
func FuzzEnvelope(f *testing.F) {
	for _, text := range []string{"", "null", "aGk=", " a\r\n<é>&\x00", xmlNotification, jsonNotification} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for envelope := range Base64JSON + 1 {
			if e := describeText(text, envelope, Base64); e.Invalid != nil {
				require.Equal(t, text, string(e.Message.Body))
			}
		}
		encoding, payload := Raw, text
		if !adapter.IsXMLText([]byte(text)) {
			encoding, payload = Base64, base64.StdEncoding.EncodeToString([]byte(text))
		}
		for envelope, marshal := range map[Envelope]func(any) ([]byte, error){XML: xml.Marshal, JSON: json.Marshal} {
			wrapped, err := marshal(notification{TopicName: "t", Message: &payload})
			e := describeText(string(wrapped), envelope, encoding)
			require.NoError(t, errors.Join(err, e.Invalid))
			require.Equal(t, text, string(e.Message.Body))
		}
	})
}

// Retrying such a batch would pause the source, and could never succeed.
func TestRejectionOfAnUnnamedHandleIsFinal(t *testing.T) {
	body := `<Errors><Error><ErrorCode>ReceiptHandleError</ErrorCode><ReceiptHandle/></Error></Errors>`
	_, err := response{status: http.StatusNotFound, body: []byte(body)}.deletions([]string{"a", "b"})
	require.ErrorIs(t, err, adapter.ErrNotHeld)
}

func TestWrongClockIsExplainedAndRetried(t *testing.T) {
	err := response{status: http.StatusRequestTimeout, body: []byte(`<Error><Code>TimeExpired</Code></Error>`)}.failure()
	require.ErrorContains(t, err, "clock")
	require.False(t, isPermanent(err))
}
