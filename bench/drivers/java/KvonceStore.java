import io.kvonce.Client;
import io.kvonce.Entry;
import io.kvonce.Op;
import io.kvonce.Txn;
import java.util.List;

final class KvonceStore implements Store {
    private final Client client;

    KvonceStore(String endpoint) {
        client = Client.builder().endpoints("http://" + endpoint).build();
    }

    @Override
    public void put(byte[] key, byte[] value) {
        client.put(key, value, null);
    }

    @Override
    public byte[] get(byte[] key) {
        return client.get(key).orElseThrow().value();
    }

    @Override
    public void putAll(List<byte[]> keys, byte[] value) {
        client.txn(Txn.of(keys.stream().map(key -> Op.put(key, value, null)).toArray(Op[]::new)));
    }

    @Override
    public List<byte[]> listValues(byte[] prefix) {
        return client.list(prefix, new byte[0], false).map(Entry::value).toList();
    }
}
