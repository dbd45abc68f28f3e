import java.util.List;

/** The calls that both systems' clients have. */
interface Store {
    void put(byte[] key, byte[] value) throws Exception;

    byte[] get(byte[] key) throws Exception;

    void putAll(List<byte[]> keys, byte[] value) throws Exception;

    List<byte[]> listValues(byte[] prefix) throws Exception;
}
