import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import java.util.List;

final class EtcdStore implements Store {
    private final KV client;

    EtcdStore(String endpoint) {
        client = Client.builder().endpoints("http://" + endpoint).build().getKVClient();
    }

    @Override
    public void put(byte[] key, byte[] value) throws Exception {
        client.put(ByteSequence.from(key), ByteSequence.from(value)).get();
    }

    @Override
    public byte[] get(byte[] key) throws Exception {
        return client.get(ByteSequence.from(key)).get().getKvs().get(0).getValue().getBytes();
    }

    @Override
    public void putAll(List<byte[]> keys, byte[] value) throws Exception {
        Op[] puts = keys.stream()
                .map(key -> Op.put(ByteSequence.from(key), ByteSequence.from(value), PutOption.DEFAULT))
                .toArray(Op[]::new);
        client.txn().Then(puts).commit().get();
    }

    @Override
    public List<byte[]> listValues(byte[] prefix) throws Exception {
        var response = client.get(ByteSequence.from(prefix), GetOption.builder().isPrefix(true).build()).get();
        return response.getKvs().stream().map(entry -> entry.getValue().getBytes()).toList();
    }
}
